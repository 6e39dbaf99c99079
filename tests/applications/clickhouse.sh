#!/usr/bin/env bash
# Runs ClickHouse's present engine (chdb) on a running server, and counts its requests. Then runs it with much data,
# there and on Apache's server. Last, keeper_flags.py compares both kinds of servers for each feature flag.
#
#   clickhouse.sh HOST:PORT
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
peers_dir=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
. "$peers_source/programs.sh"
. "$peers_source/process.sh"
if [ $# -ne 1 ]; then
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
"$peers_source/apache.sh" wait "$1" 10
mkdir -p "$peers_dir/tmp"
directory=$(mktemp -d "$peers_dir/tmp/clickhouse.XXXXXX")
at_exit() {
    [ ! -e "$directory/apache/apache.pid" ] || "$peers_source/apache.sh" stop --data "$directory/apache"
    [ ! -e "$directory/ringkeeper.pid" ] || "$peers_source/ringkeeper.sh" stop "$directory/zoo.cfg"
    rm -rf "$directory"
}
trap at_exit EXIT

# engine SCRIPT HOST:PORT [ARGUMENT...]
engine() {
    local place code=0
    place=$(mktemp -d "$directory/engine.XXXXXX")
    timeout 240 "$peers_dir/clickhouse/bin/python" "$peers_source/$1" "$2" "$place" "${@:3}" 2>"$place/log" || code=$?
    [ $code -eq 0 ] || tail -n 20 "$place/log" >&2
    return $code
}

# at_scale HOST:PORT
at_scale() {
    local chroot=/chroot-$$
    printf '%s\n' "create $chroot" "create $chroot/clickhouse" "setAcl $chroot world:anyone:r" |
        "$RINGKEEPER_TEST_PROGRAMS/ringkeeper-cli" -server "$1" >/dev/null
    engine clickhouse_scale.py "$1" "$chroot"
}

engine clickhouse.py "$1"
at_scale "$1"
echo "The same with Apache's server:"
free_port && apache=127.0.0.1:$port
"$peers_source/apache.sh" start --data "$directory/apache" --port "$port" --heap 1g \
    --java -Dzookeeper.extendedTypesEnabled=true >/dev/null
at_scale "$apache"

# Only a server with TTL znodes announces all flags.
free_port
printf '%s\n' "dataDir=$directory/data" "clientPort=$port" clientPortAddress=127.0.0.1 admin.enableServer=false \
    extendedTypesEnabled=true >"$directory/zoo.cfg"
"$peers_source/ringkeeper.sh" start "$directory/zoo.cfg" >/dev/null
timeout 480 /usr/bin/python3 -B "$peers_source/keeper_flags.py" "127.0.0.1:$port" "$apache"
