# shellcheck shell=bash disable=SC2034
# Standalone servers for shell scripts, which source this file after env.sh. Ensembles are in servers.py.
#
# Servers and background jobs end with the script. Their files are in $directory, which stays after a failure.

mkdir -p "${target:?}/tmp"
directory=$(mktemp -d "$target/tmp/suite.XXXXXX")
configs=()

# serve [LINE...]: starts a server with these additional lines in zoo.cfg. Sets `port`, `server` and `config`.
serve() {
    free_port
    server=127.0.0.1:${port:?} config=$directory/$port/zoo.cfg
    mkdir "$directory/$port"
    printf '%s\n' tickTime=2000 "dataDir=$directory/$port/data" "clientPort=$port" clientPortAddress=127.0.0.1 \
        maxClientCnxns=0 '4lw.commands.whitelist=*' admin.enableServer=false "$@" >"$config"
    "${harness:?}/ringkeeper.sh" start "$config" >/dev/null
    configs+=("$config")
    [[ ${JAVA_OPTS:-} != *clientShards=3* ]] || grep -qE 'placement:(.*clients){3}' "$directory/$port/ringkeeper.log" || {
        echo "the server has fewer than three client shards" >&2
        return 1
    }
}

stop_servers() {
    local code=$? job
    # A server that has ended by itself counts like lost data.
    for config in "${configs[@]}"; do "$harness/ringkeeper.sh" stop "$config" || code=${lost_code:?}; done
    for job in $(jobs -pr); do kill "$job" || true; done
    if [ "$code" -eq 0 ]; then
        rm -rf "$directory"
    elif ! rmdir "$directory" 2>/dev/null; then
        echo "logs are in $directory"
    fi
    exit "$code"
}
trap stop_servers EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
