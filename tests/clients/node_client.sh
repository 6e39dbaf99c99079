#!/usr/bin/env bash
# Tests two clients for node against a running server: node-zookeeper-client, which is pure JavaScript, and zookeeper,
# which uses the C client.
#
#   node_client.sh HOST:PORT
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
"$harness/apache.sh" wait "$1" 10
export SERVER=$1 NODE_PATH=$PEERS_DIR/node/node_modules
# The time limit ends tests that wait for ever, and a process that has an open client.
exec timeout 120 node --test "$here"/node_client/*.test.js
