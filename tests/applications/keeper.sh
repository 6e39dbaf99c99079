#!/usr/bin/env bash
# Tests the requests of ClickHouse's Keeper: on a running server, and on each server of a new ensemble.
#
#   keeper.sh HOST:PORT
#
# keeper.py has the tests. The ensemble has three servers on free ports.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage

mkdir -p "$target/tmp"
directory=$(mktemp -d "$target/tmp/keeper.XXXXXX")
ports=()
at_exit() {
    local code=$? port
    for port in "${ports[@]}"; do
        [ ! -f "$directory/$port/ringkeeper.pid" ] || "$harness/ringkeeper.sh" stop "$directory/$port/zoo.cfg" || code=1
    done
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

run() { timeout 60 /usr/bin/python3 "$here/keeper.py" "$1"; }
run "$1"

lines=()
for id in 1 2 3; do
    free_port && quorum=$port
    free_port && election=$port
    free_port
    ports+=("$port")
    lines+=("server.$id=127.0.0.1:$quorum:$election")
done
id=0
started=()
for port in "${ports[@]}"; do
    id=$((id + 1))
    mkdir -p "$directory/$port/data"
    echo $id >"$directory/$port/data/myid"
    printf '%s\n' tickTime=2000 initLimit=10 syncLimit=5 "dataDir=$directory/$port/data" "clientPort=$port" \
        clientPortAddress=127.0.0.1 admin.enableServer=false "${lines[@]}" >"$directory/$port/zoo.cfg"
    # At the same time, because each one answers clients only with a quorum.
    "$harness/ringkeeper.sh" start "$directory/$port/zoo.cfg" >/dev/null &
    started+=($!)
done
for pid in "${started[@]}"; do
    wait "$pid"
done
for port in "${ports[@]}"; do
    echo "on a server of an ensemble:"
    run "127.0.0.1:$port"
done
