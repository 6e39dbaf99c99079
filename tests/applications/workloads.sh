#!/usr/bin/env bash
# Sends the typical requests of Kafka, HBase, Hadoop and Solr to a running server, with kazoo.
#
#   workloads.sh HOST:PORT
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
"$harness/apache.sh" wait "$1" 10
exec timeout 120 "$python" "$here/workloads.py" "$1"
