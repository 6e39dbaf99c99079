#!/usr/bin/env bash
# Measures how long ClickHouse 18.16 takes no inserts when the leader of an ensemble is killed again and again.
#
#   clickhouse_kills.sh [--kind KIND] [--kills N]
#
#   --kind     the three servers: `ringkeeper` (the default), 3.8 or 3.9
#   --kills    how often the leader is killed (default 3)
#
# $RINGKEEPER is the program. With ringkeeper's servers, the exit code is 1 if a replica takes no inserts for 8 s.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
mkdir -p "$PEERS_DIR/tmp"
exec "$python" "$here/clickhouse_kills.py" "$@"
