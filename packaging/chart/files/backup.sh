#!/bin/bash
# Copies the data of a server to /backup/<day>, and removes the oldest days. On a full volume it removes more, but never
# the last good backup. A day has the file `unchecked` until a backup into it has succeeded.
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

# Sets `days`, oldest first, and `last_good`. Removes days without a snapshot, which nothing can be restored from.
find_days() {
    local day
    days=() last_good=
    for day in "$volume"/????-??-??; do
        if [ -z "$(by_zxid snapshot "$day")" ]; then
            rm -r "$day"
            continue
        fi
        days+=("$day")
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
    local day=$1 base snapshot zxid file previous='' old=()
    read -r base snapshot < <(by_zxid snapshot "$day" | tail -n 1) || return
    while read -r zxid file; do
        if ((zxid < base)); then old+=("$file"); fi
    done < <(by_zxid snapshot "$day")
    # A log ends where the next one begins.
    while read -r zxid file && ((zxid <= base)); do
        old+=(${previous:+"$previous"})
        previous=$file
    done < <(by_zxid log "$day")
    [ ${#old[@]} -gt 0 ] && ringkeeper-snapshot verify "$snapshot" >/dev/null || return
    echo "removing the states before $snapshot"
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

# An empty directory gets the server's whole restore window. One with a snapshot continues from that.
begin_day() {
    local snapshot
    mkdir "$today" && touch "$today/unchecked" || return
    if ! $wants_window && read -r _ snapshot < <(by_zxid snapshot "$data/version-2" | tail -n 1); then
        cp "$snapshot" "$today/unfinished" || return
        # The time tells since when the state holds. Some shares refuse to set it.
        touch -r "$snapshot" "$today/unfinished" 2>/dev/null || true
        sync "$today/unfinished" && mv "$today/unfinished" "$today/${snapshot##*/}"
    fi
}

# Has the exit codes of the tool: 1 if the backup lacks something, and 2 after an error.
back_up() {
    [ -d "$today" ] || begin_day || return 2
    ringkeeper-snapshot backup -o "$today" "$data"
}

find_days
# Later days would repeat what the earlier ones have.
if [ ${#days[@]} = 0 ]; then wants_window=true; else wants_window=false; fi
if [ -d "$today" ]; then is_new_day=false; else is_new_day=true; fi
# Each further attempt has more room or less to copy, so their number is limited by that of the days.
while true; do
    status=0
    said=$(back_up 2>&1) || status=$?
    if ((status > 1)) && $is_new_day; then rm -rf "$today"; fi
    find_days
    [[ $status != 0 && $said =~ "No space left on device"|[Qq]"uota exceeded" ]] || break
    echo "$volume is full: raise backup.size, or lower backup.keepDays"
    $wants_window || make_room || break
    wants_window=false
done
if ((status == 0)); then
    rm -f "$today/unchecked"
    last_good=$today
fi
while ((${#days[@]} > KEEP_DAYS)); do
    remove_oldest_day || break
done
echo "$said"
exit "$status"
