#!/bin/bash
# Gives all servers the state of a backup: that AT a time or a zxid, or else the last one. DAY limits the search to a day.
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

# Sets `day` to the first of these directories that has the state AT.
find_day() {
    local said refusals=()
    for day in "$@"; do
        said=$(ringkeeper-snapshot export --at "$AT" -o /dev/null "$day" 2>&1) && return
        refusals+=("$day: ${said##*$'\n'}")
    done
    printf '%s\n' "${refusals[@]}" "no backup has the state at $AT, so nothing was restored" >&2
    return 1
}

if [ "${AT:-last}" != last ]; then
    candidates=()
    if [ -z "${DAY:-}" ]; then
        for other in "${days[@]}"; do candidates=("$other" "${candidates[@]}"); done
    else
        if [[ $AT =~ ^[0-9]{1,2}:[0-9:.]+$ ]]; then AT="$DAY $AT"; fi
        # The writes after the last backup of a day are in the next directory.
        candidates=("$day")
        for other in "${days[@]}"; do
            if [[ $other > $day ]] && ((${#candidates[@]} == 1)); then candidates+=("$other"); fi
        done
    fi
    # With one candidate, the restore itself says what is missing.
    ((${#candidates[@]} == 1)) || find_day "${candidates[@]}"
fi
umask 077
printf 'super:%s' "$(</secrets/password)" >/tmp/login
echo "restoring $day${AT:+ at $AT}"
exec ringkeeper-snapshot restore ${AT:+--at "$AT"} --login-file /tmp/login --server "$SERVERS" "$day"
