#!/usr/bin/env bash
# Fills an Apache server, kills it, and starts ringkeeper on its zoo.cfg and its data. All data must still exist, also
# the sessions and their ephemerals. The same applies after more changes and restarts.
#
#   takeover.sh 3.8|3.9
#
# $RINGKEEPER is the program (see ringkeeper.sh). After a failure, the script keeps the directory and prints its name.
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
peers_dir=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
[ $# -eq 1 ] || {
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
}
PYTHONPATH=$peers_dir/kazoo PYTHONDONTWRITEBYTECODE=1 exec "$peers_dir/venv/bin/python" \
    "$peers_source/takeover.py" "$1" "$peers_source/ringkeeper.sh"
