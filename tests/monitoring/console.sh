#!/usr/bin/env bash
# Tests the console in Chromium, without a window: on a new server (console.py), and on a new ensemble of three servers
# (console_ensemble.py), where it also does what people come for (console_tasks.py).
#
#   console.sh [PICTURES]
#
# The tests save a screenshot of each view in the directory PICTURES, if it is given.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

mkdir -p "$target/tmp" ${1:+"$1"}
directory=$(mktemp -d "$target/tmp/console.XXXXXX")
at_exit() {
    local code=$? server
    for server in "$directory"/*/; do
        [ ! -f "$server/ringkeeper.pid" ] || "$harness/ringkeeper.sh" stop "$server/zoo.cfg" || code=1
    done
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Writes the configuration of server $1, with the other arguments as further lines. Sets `clients` and `admin` to its
# ports.
lay_out() {
    local server=$directory/$1
    shift
    free_port && clients=$port
    free_port && admin=$port
    mkdir -p "$server/data"
    printf '%s\n' "dataDir=$server/data" "clientPort=$clients" clientPortAddress=127.0.0.1 '4lw.commands.whitelist=*' \
        admin.serverAddress=127.0.0.1 "admin.serverPort=$admin" "$@" >"$server/zoo.cfg"
}


# The super user is ops:secret.
writes=(ringkeeper.consoleWrites=true audit.enable=true
    DigestAuthenticationProvider.superDigest=ops:w4PIv8/Wzcq4qj4/MfEQ8pvUSS4=)
lay_out alone "${writes[@]}"
"$harness/ringkeeper.sh" start "$directory/alone/zoo.cfg" >/dev/null
"$python" "$here/console.py" "127.0.0.1:$clients" "127.0.0.1:$admin" "$directory" "$@"
"$harness/ringkeeper.sh" stop "$directory/alone/zoo.cfg"

members=()
for number in 1 2 3; do
    free_port && quorum=$port
    free_port && members+=("server.$number=127.0.0.1:$quorum:$port")
done
starts=()
for number in 1 2 3; do
    lay_out "$number" tickTime=2000 initLimit=10 syncLimit=5 "${members[@]}" "${writes[@]}"
    echo "$number" >"$directory/$number/data/myid"
    "$harness/ringkeeper.sh" start "$directory/$number/zoo.cfg" >/dev/null &
    starts+=($!)
done
for start in "${starts[@]}"; do wait "$start"; done
"$python" "$here/console_ensemble.py" "$directory" "$directory" "$@"
