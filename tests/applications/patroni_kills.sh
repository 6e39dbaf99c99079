#!/usr/bin/env bash
# Measures how long a PostgreSQL cluster under Patroni takes no writes when the leader of the ensemble is killed again and
# again.
#
#   patroni_kills.sh [--kind KIND] [--kills N]
#
#   --kind     the three servers: `ringkeeper` (the default), 3.8 or 3.9
#   --kills    how often the leader is killed (default 3)
#
# $RINGKEEPER is the program. With ringkeeper's servers, the exit code is 1 if Patroni demotes its primary.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
mkdir -p "$PEERS_DIR/tmp"
exec "$PEERS_DIR/patroni/bin/python" "$here/patroni_kills.py" "$@"
