#!/usr/bin/env bash
# The tests of go-zookeeper run `zkServer.sh start-foreground CONFIG`, and later kill that process.
set -euo pipefail

exec >>servers.log 2>&1
if [ -n "${APACHE_CLASSPATH:-}" ]; then
    read -ra flags <<<"$SERVER_JVMFLAGS"
    exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dzookeeper.admin.enableServer=false "${flags[@]}" \
        -cp "$APACHE_CLASSPATH" org.apache.zookeeper.server.quorum.QuorumPeerMain "$2"
fi
echo "== start $2"
exec "$RINGKEEPER" "$@"
