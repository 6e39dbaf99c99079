#!/bin/bash
# Gives all servers the state of a backup: that AT a time or a zxid, or else the last one.
# The state is that of DAY, or of the newest day. Only a time is also searched in other days, because a zxid can occur
# again after a loss of all data.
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
if [ -n "${DAY:-}" ] && [ ! -d "/backup/$DAY" ]; then
    echo "there is no backup of $DAY. These days have one: ${days[*]##*/}" >&2
    exit 1
fi
day=${DAY:+/backup/$DAY}
day=${day:-${days[-1]}}

# Sets `day` to the first of these directories that covers the time AT.
find_day() {
    local said advice='' refusals=()
    for day in "$@"; do
        said=$(ringkeeper-snapshot export --at "$AT" -o /dev/null "$day" 2>&1) && return
        said=${said##*$'\n'}
        if [[ -z $advice && $said =~ "To get that state, use --at "(.*)$ ]]; then
            advice=". For the last state before that time, use DAY=${day##*/} AT=${BASH_REMATCH[1]}"
        fi
        refusals+=("$day: ${said%. To get that state*}")
    done
    printf '%s\n' "${refusals[@]}" "no backup covers $AT, so nothing was restored$advice" >&2
    return 2
}

if [[ ! ${AT:-last} =~ ^(last|0x.*|[0-9]+)$ ]]; then
    if [[ -n ${DAY:-} && $AT =~ ^[0-9]{1,2}:[0-9:.]+$ ]]; then AT="$DAY $AT"; fi
    # Newest first. The writes after the last backup of a day are in a later directory.
    candidates=()
    for other in "${days[@]}"; do
        [[ $other < /backup/${DAY:-} ]] || candidates=("$other" "${candidates[@]}")
    done
    find_day "${candidates[@]}"
fi
umask 077
printf 'super:%s' "$(</secrets/password)" >/tmp/login
echo "restoring $day${AT:+ at $AT}"
exec ringkeeper-snapshot restore ${AT:+--at "$AT"} --login-file /tmp/login --server "$SERVERS" "$day"
