#!/usr/bin/env bash
# Runs the server under test in the background, as apache.sh runs Apache's.
#
#   ringkeeper.sh start CONFIG   start the server with the configuration file CONFIG, and return when it answers clients
#                                on 127.0.0.1. Prints the pid, and writes it to ringkeeper.pid beside CONFIG. Appends
#                                the output to ringkeeper.log there. If CONFIG has no clientPort, because a
#                                reconfiguration has removed it, $CLIENT_PORT must have the port
#   ringkeeper.sh stop CONFIG    stop the server, and wait for its end. The exit code is 1 if the server was not
#                                running, or had to be killed after 20 s
#   ringkeeper.sh crash CONFIG   kill the server with SIGKILL, and wait for its end
#
# The program is $RINGKEEPER (env.sh).
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

fail() {
    printf 'ringkeeper.sh: %s\n' "$*" >&2
    exit 1
}

start() {
    local port pid
    if [ -f "$pid_file" ] && is_running "$(cat "$pid_file")"; then
        fail "pid $(cat "$pid_file") already serves $config"
    fi
    # The last of two equal keys wins.
    port=$(sed -n 's/^clientPort=//p' "$config" | tail -n 1)
    port=${port:-${CLIENT_PORT:-}}
    [ -n "$port" ] || fail "no clientPort in $config"
    "$RINGKEEPER" start-foreground "$config" >>"$log" 2>&1 </dev/null &
    pid=$!
    printf '%s\n' "$pid" >"$pid_file"
    if ! wait_until_serving 127.0.0.1 "$port" 30 "$pid"; then
        tail -n 20 "$log" >&2
        kill -9 "$pid" 2>/dev/null || true
        fail "no server on port $port"
    fi
    printf '%s\n' "$pid"
}

# Sends signal $1 to the server, and waits at most 20 s for its end.
end_with() {
    local pid
    [ -f "$pid_file" ] || fail "no $pid_file"
    pid=$(cat "$pid_file")
    rm "$pid_file"
    is_running "$pid" || fail "pid $pid had ended: see $log"
    kill "-$1" "$pid"
    wait_until_ended "$pid" 20 && return
    kill -9 "$pid" 2>/dev/null || true
    fail "pid $pid did not end within 20 s of SIG$1"
}

[ $# -eq 2 ] || usage
config=$2 directory=$(dirname "$2")
pid_file=$directory/ringkeeper.pid log=$directory/ringkeeper.log
case $1 in
start) start ;;
stop) end_with TERM ;;
crash) end_with KILL ;;
*) fail "no such command: $1" ;;
esac
