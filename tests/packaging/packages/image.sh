#!/usr/bin/env bash
# Runs the image with runc, as Docker and containerd do, and tests the commands that charts and operators run in it.
#
#   image.sh ARCHIVE    the image that packaging/build makes
#
# Each container has its own loopback interface and no other network, so that the default ports are free.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"
directory=$(mktemp -d)
running=()
at_exit() {
    for name in "${running[@]}"; do runc delete --force "$name" 2>/dev/null || true; done
    rm -rf "$directory"
}
trap at_exit EXIT

fail() {
    printf 'image.sh: %s\n' "$*" >&2
    tail -n 20 "$directory"/*.log >&2
    exit 1
}

# Of an index, skopeo copies the image for this machine.
tag=tested
skopeo copy --quiet "oci-archive:$1" "oci:$directory/image:$tag"
# Container engines provide this file.
echo 127.0.0.1 localhost >"$directory/hosts"

# Starts container $1 from the image. config.py gets the other arguments.
start() {
    local name=$1
    shift
    [ -d "$directory/$name" ] || umoci unpack --image "$directory/image:$tag" "$directory/$name"
    /usr/bin/python3 "$here/config.py" "$directory/$name" --mount "$directory/hosts:/etc/hosts" "$@"
    runc run --bundle "$directory/$name" "$name-$$" >>"$directory/$name.log" 2>&1 </dev/null &
    pid=$!
    running+=("$name-$$")
}
# Runs a command in container $1.
inside() {
    local name=$1
    shift
    runc exec "$name-$$" "$@"
}
# Repeats a command in container $1 until it succeeds, as probes are repeated.
wait_for() {
    local deadline=$((SECONDS + 30))
    until inside "$@" >/dev/null 2>&1; do
        is_running "$pid" && [ $SECONDS -lt $deadline ] || fail "never succeeds in container $1: ${*:2}"
        sleep 0.2
    done
}
expect() {
    [[ $2 == *"$1"* ]] || fail "expected \"$1\", got \"$2\""
}

echo "official image: user 1000, read-only root"
mkdir -m 777 "$directory"/{data,datalog,logs}
official=(--user 1000:1000 --tmpfs /conf --tmpfs /tmp --mount "$directory/data:/data" --mount "$directory/datalog:/datalog"
    --mount "$directory/logs:/logs" --env ZOO_MY_ID=7 --env 'ZOO_4LW_COMMANDS_WHITELIST=srvr,ruok,mntr,cons'
    --env 'ZOO_SERVERS=server.7=localhost:2888:3888;2181' --env 'ZOO_CFG_EXTRA=globalOutstandingLimit=500 snapCount=5000')
start official "${official[@]}"
wait_for official zkServer.sh status
expect 7 "$(cat "$directory/data/myid")"
expect snapCount=5000 "$(inside official cat /conf/zoo.cfg)"
inside official ./bin/zkCli.sh create /fruit pear
expect "Asks Kubernetes" "$(inside official ringkeeper-pods --help)"
# Probes with bash alone, with netcat, and with the AdminServer.
expect imok "$(inside official bash -c 'exec 3<>/dev/tcp/127.0.0.1/2181; printf ruok >&3; tee <&3')"
expect imok "$(inside official bash -c 'echo ruok | timeout 5 nc -w 5 localhost 2181')"
expect standalone "$(inside official bash -c "echo mntr | nc localhost 2181 | grep zk_server_state | awk '{print \$2}'")"
expect '"error":null' "$(inside official wget -qO- http://localhost:8080/commands/ruok | tr -d ' \n')"
expect localhost "$(inside official getent hosts localhost)"
inside official bash -c '[[ $(hostname -s) =~ . ]] && mkdir -pv /data/x && whoami && command -v nslookup' >/dev/null
# A preStop hook counts the clients of other machines, and then ends the process that has zoo.cfg in its command line.
expect 0 "$(inside official bash -c 'echo cons | nc localhost 2181 | grep -v "^$" | grep -v "/127.0.0.1:" | wc -l')"
inside official bash -c "ps -ef | grep zoo.cfg | grep -v grep | awk '{print \$2}' | xargs kill"
wait "$pid" || fail "the server ended with code $?"
start official "${official[@]}"
wait_for official zkServer.sh status
expect pear "$(inside official zkCli.sh get /fruit)"
runc kill "official-$$" TERM
wait "$pid" || fail "the server ended with code $?"

echo "official image: started by root, with a file that only root can read"
mkdir "$directory"/{root-data,root-secrets}
echo snapCount=4000 >"$directory/root-secrets/extra"
chmod 600 "$directory/root-secrets/extra"
start root --user 0:0 --tmpfs /conf --mount "$directory/root-data:/data" --mount "$directory/root-secrets:/secrets" \
    --env ZOO_CFG_EXTRA_FILE=/secrets/extra --env ZOO_NONE_FILE=
wait_for root ringkeeper health ready
expect zookeeper "$(inside root ps -o user= -p 1)"
expect snapCount=4000 "$(inside root cat /conf/zoo.cfg)"
inside root bash -c 'mkdir -p /data/idle/version-2 && echo dataDir=/data/idle >/conf/idle.cfg'
inside root zkServer-initialize.sh --configfile=/conf/idle.cfg --myid=2 --force
refusal=$(inside root zkServer-initialize.sh --force) && fail "the data of a running server is removed"
expect "A server runs on /data/version-2" "$refusal"
runc kill "root-$$" TERM
wait "$pid" || fail "the server ended with code $?"

echo "Bitnami's chart: user 1001, group 0, logins"
mkdir -m 777 "$directory/bitnami-data"
bitnami=(--user 1001:0 --tmpfs /opt/bitnami/zookeeper/conf --tmpfs /opt/bitnami/zookeeper/logs --tmpfs /tmp
    --mount "$directory/bitnami-data:/bitnami/zookeeper" --env ZOO_SERVER_ID=1 --env ZOO_PORT_NUMBER=2181
    --env 'ZOO_4LW_COMMANDS_WHITELIST=srvr, mntr, ruok' --env ZOO_ENABLE_AUTH=yes --env ALLOW_ANONYMOUS_LOGIN=no
    --env ZOO_CLIENT_USER=ann --env ZOO_CLIENT_PASSWORD=secret --env ZOO_SERVER_USERS=ann,bob
    --env ZOO_SERVER_PASSWORDS=secret,other --env ZOO_CFG_jute_maxbuffer=2000000 --env ZOO_HEAP_SIZE=1024
    --env ZOO_LOG_LEVEL=FATAL)
# The other member does not run, so the first start cannot set the access control lists before it is interrupted.
start interrupted "${bitnami[@]}" --env 'ZOO_SERVERS=localhost:2888:3888::1,localhost:2889:3889::2' -- /run.sh
wait_for interrupted test -s /bitnami/zookeeper/data/myid
runc kill "interrupted-$$" KILL
! wait "$pid" || fail "the server was not interrupted"
start bitnami "${bitnami[@]}" --env 'ZOO_SERVERS=zk-0.zk-headless:2888:3888::1 ' -- /run.sh
# The entry point first runs another server, to set access control lists.
wait_for bitnami grep -q start-foreground /proc/1/cmdline
wait_for bitnami /opt/bitnami/scripts/zookeeper/healthcheck.sh
wait_for bitnami bash -c 'echo ruok | timeout 2 nc -w 2 localhost 2181 | grep imok'
wait_for bitnami /opt/bitnami/zookeeper/bin/zkServer.sh status
expect "'sasl,'bob" "$(inside bitnami zkCli.sh getAcl /)"
expect jute.maxbuffer=2000000 "$(inside bitnami cat /opt/bitnami/zookeeper/conf/zoo.cfg)"
expect ringkeeper.logLevel=error "$(inside bitnami cat /opt/bitnami/zookeeper/conf/zoo.cfg)"
runc kill "bitnami-$$" TERM
wait "$pid" || fail "the server ended with code $?"

echo "Bitnami's image: an ensemble of two with TLS and logins between servers, passwords in files, and Prometheus"
mkdir "$directory/secrets"
mkdir -m 777 "$directory"/{one,two}
echo changeit >"$directory/secrets/store"
echo hidden >"$directory/secrets/quorum"
secured=(--user 1001:0 --tmpfs /opt/bitnami/zookeeper/conf --tmpfs /opt/bitnami/zookeeper/logs --tmpfs /tmp
    --mount "$directory/secrets:/secrets" --mount "$repo/tests/golden/tls:/certs" --env ALLOW_ANONYMOUS_LOGIN=yes
    --env 'ZOO_SERVERS=localhost:2888:3888::1,localhost:2889:3889::2' --env ZOO_ENABLE_QUORUM_AUTH=yes
    --env ZOO_QUORUM_LEARNER_USER=zoe --env ZOO_QUORUM_LEARNER_PASSWORD_FILE=/secrets/quorum
    --env ZOO_QUORUM_SERVER_USERS=zoe --env ZOO_QUORUM_SERVER_PASSWORDS_FILE=/secrets/quorum)
for part in QUORUM CLIENT; do
    secured+=(--env "ZOO_TLS_${part}_ENABLE=yes" --env "ZOO_TLS_${part}_KEYSTORE_FILE=/certs/server.p12"
        --env "ZOO_TLS_${part}_KEYSTORE_PASSWORD_FILE=/secrets/store" --env "ZOO_TLS_${part}_TRUSTSTORE_FILE=/certs/trust.jks"
        --env "ZOO_TLS_${part}_TRUSTSTORE_PASSWORD_FILE=/secrets/store")
done
start secured1 "${secured[@]}" --mount "$directory/one:/bitnami/zookeeper" --env ZOO_SERVER_ID=1 \
    --env ZOO_ENABLE_PROMETHEUS_METRICS=yes --env ZOO_PROMETHEUS_METRICS_PORT_NUMBER=9141 -- /run.sh
wait_for secured1 ringkeeper health started
first=$pid
start secured2 "${secured[@]}" --mount "$directory/two:/bitnami/zookeeper" --env ZOO_SERVER_ID=2 \
    --env ZOO_PORT_NUMBER=2182 --env ZOO_TLS_PORT_NUMBER=3182 \
    --beside "$(runc state "secured1-$$" | sed -n 's/^ *"pid": \([0-9]*\).*/\1/p')" -- /run.sh
for name in secured1 secured2; do wait_for $name ringkeeper health ready; done
inside secured2 ringkeeper-cli -server localhost:3181 --ca /certs/ca.pem --cert /certs/bob.pem create /fruit plum ||
    fail "a client with a certificate cannot write"
expect plum "$(inside secured1 zkCli.sh -server localhost:2182 get /fruit)"
expect 'ringkeeper_serving 1.0' "$(inside secured1 wget -qO- http://localhost:9141/metrics)"
for name in 2 1; do
    runc kill "secured$name-$$" TERM
    wait "$pid" || fail "the server ended with code $?"
    pid=$first
done

echo "Confluent's image: started by root, with its command and its volumes"
mkdir "$directory"/confluent-{data,log}
confluent=(--tmpfs /conf --tmpfs /logs --mount "$directory/confluent-data:/var/lib/zookeeper/data"
    --mount "$directory/confluent-log:/var/lib/zookeeper/log")
start confluent --user 0:0 "${confluent[@]}" --env ZOOKEEPER_CLIENT_PORT=32181 --env ZOOKEEPER_UNKNOWN=1 \
    --env KAFKA_OPTS=-Dzookeeper.4lw.commands.whitelist=ruok,srvr -- /etc/confluent/docker/run
wait_for confluent ringkeeper health ready
expect imok "$(inside confluent bash -c 'echo ruok | nc -w 2 localhost 32181')"
expect "no effect: ZOOKEEPER_UNKNOWN" "$(cat "$directory/confluent.log")"
runc kill "confluent-$$" TERM
wait "$pid" || fail "the server ended with code $?"
start beside --user 1000:1000 "${confluent[@]}" --tmpfs /data --tmpfs /datalog
wait_until_ended "$pid" 30 && ! wait "$pid" || fail "it starts empty beside Confluent's data"
expect "there is data in /var/lib/zookeeper/data" "$(cat "$directory/beside.log")"

echo "your own zoo.cfg, another user"
mkdir -m 777 "$directory/own-data"
printf '%s\n' dataDir=/data clientPort=2199 >"$directory/zoo.cfg"
start own --user 12345:0 --tmpfs /datalog --tmpfs /logs --mount "$directory/own-data:/data" \
    --mount "$directory/zoo.cfg:/conf/zoo.cfg"
wait_for own zkServer.sh status
expect 2199 "$(inside own zkServer.sh status 2>&1)"
runc kill "own-$$" TERM
wait "$pid" || fail "the server ended with code $?"

echo "scanners find its packages"
expect "Source: glibc" "$(cat "$directory/own/rootfs/var/lib/dpkg/status.d/libc6")"
expect ID=debian "$(cat "$directory/own/rootfs/etc/os-release")"
[ ! -e "$directory/own/rootfs/var/lib/dpkg/status.d/dpkg" ] || fail "it lists a package that it lacks"

echo "without a writable /conf"
start unsaid --user 1000:1000
! wait "$pid" || fail "it starts though /conf cannot be written"
expect "/conf cannot be written" "$(cat "$directory/unsaid.log")"
