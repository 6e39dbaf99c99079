#!/bin/bash
# Gives all servers the state of a backup: the newest one of DAY, or that AT a time. Without DAY, it is the last day.
set -euo pipefail
shopt -s nullglob

# A backup that was killed may have left a day without a snapshot.
days=()
for day in /backup/????-??-??; do
    snapshots=("$day"/snapshot.*)
    [ ${#snapshots[@]} = 0 ] || days+=("$day")
done
if [ ${#days[@]} = 0 ]; then
    echo "there is no backup yet" >&2
    exit 1
fi
day=${DAY:+/backup/$DAY}
day=${day:-${days[-1]}}
if [ ! -d "$day" ]; then
    echo "there is no backup of $DAY. These days have one: ${days[*]##*/}" >&2
    exit 1
fi
umask 077
printf 'super:%s' "$(</secrets/password)" >/tmp/login
echo "restoring $day${AT:+ at $AT}"
exec ringkeeper-snapshot restore ${AT:+--at "$AT"} --login-file /tmp/login --server "$SERVERS" "$day"
