#!/usr/bin/env bash
# Stops an Apache server, starts ringkeeper on its zoo.cfg and its data, changes back to Apache, and so on. Clients
# change data in between. Nothing is converted. After each swap, all data must still exist, also the sessions and their
# ephemerals. swap_idle.py then swaps an ensemble after a crash.
#
#   swap.sh 3.8|3.9
#
# $RINGKEEPER is the program (see ringkeeper.sh). After a failure, the script keeps the directory and prints its name.
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
peers_dir=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
[ $# -eq 1 ] || {
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
}
export PYTHONPATH=$peers_dir/kazoo PYTHONDONTWRITEBYTECODE=1
"$peers_dir/venv/bin/python" "$peers_source/swap.py" "$1" "$peers_source/ringkeeper.sh"
exec "$peers_dir/venv/bin/python" "$peers_source/swap_idle.py" "$1"
