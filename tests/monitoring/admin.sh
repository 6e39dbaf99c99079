#!/usr/bin/env bash
# Sends the same requests to the AdminServers of Apache 3.9 and of the built ringkeeper, and compares the answers.
#
#   admin.sh
#
# Both servers are new, on free ports, and have the same sessions, znodes and watches, which kazoo creates. admin.py
# lists the differences that are allowed. Then each server gets the state of the other (exchange.py). At the end,
# Prometheus reads the metrics of an ensemble of three servers (admin_board.py): all queries of monitoring/ must have an
# answer, and alerts must fire after faults.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

mkdir -p "$target/tmp"
directory=$(mktemp -d "$target/tmp/admin.XXXXXX")
right=''
at_exit() {
    local code=$?
    [ ! -f "$directory/apache/apache.pid" ] || "$harness/apache.sh" stop --data "$directory/apache" || code=1
    [ -z "$right" ] || "$harness/ringkeeper.sh" stop "$directory/zoo.cfg" || code=1
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

super_digest=super:$(printf super:super | openssl dgst -sha1 -binary | base64)
free_port && left_port=$port
free_port && left_admin=$port
"$harness/apache.sh" start --data "$directory/apache" --port "$left_port" --cfg admin.enableServer=true \
    --cfg admin.serverAddress=127.0.0.1 --cfg "admin.serverPort=$left_admin" \
    --java "-Dzookeeper.DigestAuthenticationProvider.superDigest=$super_digest" >/dev/null
free_port && right_port=$port
free_port && right_admin=$port
free_port && metrics=$port
# The same settings as those of the Apache server, with other ports, and with metrics for Prometheus.
printf '%s\n' tickTime=2000 initLimit=10 syncLimit=5 "dataDir=$directory/data" "clientPort=$right_port" \
    clientPortAddress=127.0.0.1 maxClientCnxns=0 '4lw.commands.whitelist=*' admin.enableServer=true \
    admin.serverAddress=127.0.0.1 "admin.serverPort=$right_admin" \
    "DigestAuthenticationProvider.superDigest=$super_digest" \
    metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider \
    metricsProvider.httpHost=127.0.0.1 "metricsProvider.httpPort=$metrics" >"$directory/zoo.cfg"
# One client shard, because `wchs` counts a path once per shard (docs/compat.md). The ensemble below has several.
JAVA_OPTS=-Dzookeeper.ringkeeper.clientShards=1 "$harness/ringkeeper.sh" start "$directory/zoo.cfg" >/dev/null
right=1

"$python" "$here/admin.py" "127.0.0.1:$left_port" "127.0.0.1:$left_admin" \
    "127.0.0.1:$right_port" "127.0.0.1:$right_admin" "127.0.0.1:$metrics"
"$python" "$here/exchange.py" "127.0.0.1:$left_port" "127.0.0.1:$left_admin" \
    "127.0.0.1:$right_port" "127.0.0.1:$right_admin"
mkdir "$directory/prometheus"
"$python" "$here/admin_board.py" "$PEERS_DIR/prometheus/usr/bin" "$directory/prometheus"
