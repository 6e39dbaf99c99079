#!/bin/bash
# Copies the data of a server to /backup/<day>, and removes the oldest days. On a full volume it removes more, but never
# the last good backup. A day has the file `unchecked` until a backup into it has succeeded.
# Each day begins with the last state of the day before. If it cannot, the script says so and exits with 1.
set -euo pipefail
shopt -s nullglob

volume=${BACKUP_DIR:-/backup}
data=${DATA_DIR:-/bitnami/zookeeper/data}
today=$volume/$(date -u +%F)

# The files KIND.<zxid> in a directory, oldest first. Each line has the zxid in decimal, and the path.
by_zxid() {
    local kind=$1 directory=$2 file
    for file in "$directory/$kind".*; do
        if [[ $file =~ /$kind\.([0-9a-f]+)(\.gz|\.snappy)?$ ]]; then echo "$((16#${BASH_REMATCH[1]})) $file"; fi
    done | sort -n
}

# Sets `days`, oldest first, `day_before` and `last_good`. Removes days without a snapshot, which nothing can be restored
# from.
find_days() {
    local day
    days=() day_before='' last_good=
    for day in "$volume"/????-??-??; do
        if [ -z "$(by_zxid snapshot "$day")" ]; then
            rm -r "$day"
            continue
        fi
        days+=("$day")
        if [[ $day < $today ]]; then day_before=$day; fi
        [ -e "$day/unchecked" ] || last_good=$day
    done
}

# Fails if only today and the last good day are left.
remove_oldest_day() {
    local day
    for day in "${days[@]}"; do
        if [ "$day" != "$today" ] && [ "$day" != "$last_good" ]; then
            echo "removing $day"
            rm -r "$day" && find_days
            return
        fi
    done
    return 1
}

# Removes the states of a day before its newest snapshot, if that is intact. Fails if there are none.
remove_earlier_states() {
    local day=$1 base snapshot zxid file previous='' old=() old_logs=()
    read -r base snapshot < <(by_zxid snapshot "$day" | tail -n 1) || return
    while read -r zxid file; do
        if ((zxid < base)); then old+=("$file"); fi
    done < <(by_zxid snapshot "$day")
    # A log ends where the next one begins.
    while read -r zxid file && ((zxid <= base)); do
        old_logs+=(${previous:+"$previous"})
        previous=$file
    done < <(by_zxid log "$day")
    old+=("${old_logs[@]}")
    [ ${#old[@]} -gt 0 ] && ringkeeper-snapshot verify "$snapshot" >/dev/null || return
    echo "removing the states before $snapshot"
    # While the oldest log stays, the record would make the removed snapshots look lost.
    [ ${#old_logs[@]} -gt 0 ] || rm -f "$day/coverage"
    rm "${old[@]}"
}

make_room() {
    local day
    remove_oldest_day && return
    for day in "${days[@]}"; do
        remove_earlier_states "$day" && return
    done
    return 1
}

# Has the exit codes of the tool: 1 if the backup lacks something, and 2 after an error. A new day that continues no other
# gets the server's whole restore window, if that fits.
back_up() {
    local after=()
    if [ ! -d "$today" ]; then
        mkdir "$today" && touch "$today/unchecked" || return 2
        if [ -n "$day_before" ] && [ -z "$gap" ]; then after=(--after "$day_before"); fi
    fi
    ringkeeper-snapshot backup "${after[@]}" -o "$today" "$data"
}

# A Job that was created by hand can overlap a scheduled one, and would remove its unfinished day.
exec 9<"$volume"
if ! flock --nonblock 9; then
    echo "$volume is in use by another backup"
    exit 2
fi
find_days
if [ -d "$today" ]; then is_new_day=false; else is_new_day=true; fi
gap=
# Each further attempt has more room or less to copy, so their number is limited by that of the days.
while true; do
    status=0
    said=$(back_up 2>&1) || status=$?
    if ((status > 1)) && $is_new_day; then rm -rf "$today"; fi
    find_days
    if [[ $status != 0 && $said =~ "No space left on device"|[Qq]"uota exceeded" ]]; then
        echo "$volume is full: raise backup.size, or lower backup.keepDays"
        # With exit code 1, the day has begun at the newest snapshot instead. The next attempt continues that.
        if ((status == 1)) && $is_new_day; then
            is_new_day=false
            continue
        fi
        make_room && continue
    fi
    # A day that cannot be continued must not stop all later backups.
    if ((status < 2)) || ! $is_new_day || [ -z "$day_before" ] || [ -n "$gap" ]; then break; fi
    echo "$said"
    gap="$today does not continue $day_before, so there may be a gap between them"
done
if ((status == 0)); then
    rm -f "$today/unchecked"
    last_good=$today
fi
while ((${#days[@]} > KEEP_DAYS)); do
    remove_oldest_day || break
done
echo "$said"
if [ -n "$gap" ] && ((status < 2)); then
    echo "$gap. \`ringkeeper-log verify\` prints the range of each"
    status=1
fi
exit "$status"
