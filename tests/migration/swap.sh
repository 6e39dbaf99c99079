#!/usr/bin/env bash
# Stops an Apache server, starts ringkeeper on its zoo.cfg and its data, changes back to Apache, and so on. Clients
# change data in between. Nothing is converted. After each swap, all data must still exist, also the sessions and their
# ephemerals. swap_idle.py then swaps an ensemble after a crash.
#
#   swap.sh 3.8|3.9
#
# $RINGKEEPER is the program (see ringkeeper.sh). After a failure, the script keeps the directory and prints its name.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
"$python" "$here/swap.py" "$1" "$harness/ringkeeper.sh"
exec "$python" "$here/swap_idle.py" "$1"
