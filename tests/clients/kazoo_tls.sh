#!/usr/bin/env bash
# Runs kazoo's own test of connections by TLS, and kazoo_tls_records.py.
#
#   kazoo_tls.sh
#
# The script starts a new server on free ports, with the key store and the trust store of tests/golden/tls.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
stores=$repo/tests/golden/tls
. "$harness/standalone.sh"

free_port
secured=$port
serve "secureClientPort=$secured" secureClientPortAddress=127.0.0.1 \
    "ssl.keyStore.location=$stores/server.p12" ssl.keyStore.password=changeit \
    "ssl.trustStore.location=$stores/trust.jks" ssl.trustStore.password=changeit
export KAZOO_SECURE_SERVERS=127.0.0.1:$secured KAZOO_STORES=$stores
"$here/kazoo.sh" --has tls "127.0.0.1:$port" -k TestSSLClient
"$python" -B "$here/kazoo_tls_records.py" "$KAZOO_SECURE_SERVERS" "$stores"
