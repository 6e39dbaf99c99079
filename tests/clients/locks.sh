#!/usr/bin/env bash
# Checks that Curator's LeaderLatch and kazoo's Lock never have two holders, while the server of the holder is
# partitioned from the majority in one or both directions. Needs root.
#
#   locks.sh [--kinds "KIND KIND KIND..."] [--partitions N]
#
#   --kinds        the servers: `ringkeeper` (the default: three of them), 3.8 or 3.9. Apache's servers fail this test
#   --partitions   how often each lock must move (default 6)
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export PEERS_DIR=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
. "$peers_source/programs.sh"
classes=$PEERS_DIR/locks
class_path=$("$peers_source/apache.sh" classpath 3.9)
mkdir -p "$classes" "$PEERS_DIR/tmp"
javac -Xlint:all,-processing,-classfile,-path -d "$classes" -cp "$class_path" "$peers_source/locks/Latch.java"
export CLASSPATH=$classes:$class_path PYTHONPATH=$PEERS_DIR/kazoo PYTHONDONTWRITEBYTECODE=1
exec "$PEERS_DIR/venv/bin/python" "$peers_source/locks.py" "$@"
