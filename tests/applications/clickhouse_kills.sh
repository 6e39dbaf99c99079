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

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export PEERS_DIR=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
export PYTHONPATH=$PEERS_DIR/kazoo PYTHONDONTWRITEBYTECODE=1
mkdir -p "$PEERS_DIR/tmp"
exec "$PEERS_DIR/venv/bin/python" "$peers_source/clickhouse_kills.py" "$@"
