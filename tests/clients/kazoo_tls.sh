#!/usr/bin/env bash
# Runs kazoo's own test of connections by TLS, and kazoo_tls_records.py.
#
#   kazoo_tls.sh
#
# The script starts a new server on free ports, with the key store and the trust store of tests/golden/tls.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
stores=$repo/tests/golden/tls

mkdir -p "$target/tmp"
directory=$(mktemp -d "$target/tmp/kazoo.XXXXXX")
at_exit() {
    local code=$?
    [ ! -f "$directory/ringkeeper.pid" ] || "$harness/ringkeeper.sh" stop "$directory/zoo.cfg" || code=1
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

free_port
secured=$port
free_port
printf '%s\n' tickTime=2000 "dataDir=$directory/data" "clientPort=$port" clientPortAddress=127.0.0.1 maxClientCnxns=0 \
    '4lw.commands.whitelist=*' admin.enableServer=false "secureClientPort=$secured" secureClientPortAddress=127.0.0.1 \
    "ssl.keyStore.location=$stores/server.p12" ssl.keyStore.password=changeit \
    "ssl.trustStore.location=$stores/trust.jks" ssl.trustStore.password=changeit >"$directory/zoo.cfg"
"$harness/ringkeeper.sh" start "$directory/zoo.cfg" >/dev/null
export KAZOO_SECURE_SERVERS=127.0.0.1:$secured KAZOO_STORES=$stores
"$here/kazoo.sh" --has tls "127.0.0.1:$port" -k TestSSLClient
"$python" -B "$here/kazoo_tls_records.py" "$KAZOO_SECURE_SERVERS" "$stores"
