#!/usr/bin/env bash
# Sends the same commands to Apache's shell and to ours, and compares the output.
#
#   shells.sh [--show] HOST:PORT|apache [SCRIPT...]
#
#   --show   print the answers of Apache's shell
#   apache   start an Apache 3.9 server for the test
#   SCRIPT   names of files in shells/, without .txt. The default is all of them
#
# shells.py describes the format of a script.
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$peers_source/process.sh"
. "$peers_source/programs.sh"
program=$RINGKEEPER_TEST_PROGRAMS/ringkeeper-cli

show=()
if [ "${1:-}" = --show ]; then
    show=(--show)
    shift
fi
if [ $# -lt 1 ]; then
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
fi
server=$1
shift

if [ "$server" = apache ]; then
    data=$(mktemp -d)
    stop() {
        "$peers_source/apache.sh" stop --data "$data" || true
        rm -rf "$data"
    }
    trap stop EXIT
    free_port
    "$peers_source/apache.sh" start --data "$data" --port "$port" >/dev/null
    server=127.0.0.1:$port
else
    "$peers_source/apache.sh" wait "$server" 10
fi

if [ $# -gt 0 ]; then
    scripts=("${@/#/$peers_source/shells/}")
    scripts=("${scripts[@]/%/.txt}")
else
    scripts=("$peers_source"/shells/*.txt)
fi
# Without a provider for slf4j, the client logs nothing, and starts in half the time.
class_path=$("$peers_source/apache.sh" classpath 3.9)
class_path=$(tr : '\n' <<<"$class_path" | grep -v slf4j-simple | paste -sd :)
/usr/bin/python3 "$peers_source/shells.py" --class-path "$class_path" --program "$program" "${show[@]}" \
    "$server" "${scripts[@]}"
