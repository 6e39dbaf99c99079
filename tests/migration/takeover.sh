#!/usr/bin/env bash
# Fills an Apache server, kills it, and starts ringkeeper on its zoo.cfg and its data. All data must still exist, also
# the sessions and their ephemerals. The same applies after more changes and restarts.
#
#   takeover.sh 3.8|3.9
#
# $RINGKEEPER is the program (see ringkeeper.sh). After a failure, the script keeps the directory and prints its name.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
exec "$python" \
    "$here/takeover.py" "$1" "$harness/ringkeeper.sh"
