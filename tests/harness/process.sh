# Functions that wait for servers and processes, with a time limit, and find free ports. Other scripts source this file.

# A zombie is not running. In a container without an init process, ended processes stay zombies.
is_running() {
    local state
    state=$(sed -n 's/^State:[[:space:]]*\(.\).*/\1/p' "/proc/$1/status" 2>/dev/null) || return 1
    [ -n "$state" ] && [ "$state" != Z ]
}

# Whether the server at host $1, port $2 answers `srvr` with a mode. A starting Apache server may accept a connection
# and never answer. So the time limit is short, and callers try again.
serves_clients() {
    timeout 1 bash -c 'exec 3<>"/dev/tcp/$0/$1" && printf srvr >&3 && cat <&3' "$1" "$2" 2>/dev/null |
        grep -q '^Mode: '
}

# Waits at most $3 seconds until host $1 serves clients at port $2. Fails early if process $4 (optional) ends.
wait_until_serving() {
    local deadline=$((SECONDS + $3))
    until serves_clients "$1" "$2"; do
        if [ $# -ge 4 ] && ! is_running "$4"; then return 1; fi
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.1
    done
}

# Waits at most $2 seconds for the end of process $1.
wait_until_ended() {
    local deadline=$((SECONDS + $2))
    while is_running "$1"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.05
    done
}

# Sets `port` to a free port, from a range that outgoing connections and other tests do not use. A script never gets the
# same port twice, because it may not listen on the first one yet.
ports_given=' '
free_port() {
    while
        port=$((28000 + RANDOM % 4000))
        [[ $ports_given == *" $port "* ]] || (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null
    do :; done
    ports_given+="$port "
}
