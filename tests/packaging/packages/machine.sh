# Functions that run a Debian with systemd in a container without a network. Changes to its files stay in memory. Other
# scripts source this file.

directory=$(mktemp -d)
container='' leader=''
at_exit() {
    # systemd-nspawn ends all processes of the container.
    [ -z "$container" ] || { kill "$container" 2>/dev/null && wait "$container"; } || true
    rm -rf "$directory"
}
trap at_exit EXIT

fail() {
    printf '%s: %s\n' "$(basename "$0")" "$*" >&2
    tail -n 20 "$directory/console.log" >&2
    [ -z "$leader" ] || inside sh -c 'journalctl --no-pager --lines 30; tail -n 30 /var/log/zookeeper/*' >&2
    exit 1
}

# boot ROOT PACKAGES: starts the Debian in directory ROOT. In the container, directory PACKAGES is /packages.
boot() {
    systemd-nspawn --quiet --directory "$1" --volatile=overlay --boot --private-network --register=no --keep-unit \
        --bind-ro "$2:/packages" >"$directory/console.log" 2>&1 </dev/null &
    container=$!
    sleep 5
    leader=$(pgrep -P "$container") || fail "the container has ended"
}

# Runs a command in the container.
inside() { nsenter --target "$leader" --all -- "$@"; }
