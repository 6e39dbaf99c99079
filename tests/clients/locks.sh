#!/usr/bin/env bash
# Checks that Curator's LeaderLatch and kazoo's Lock never have two holders, while the server of the holder is
# partitioned from the majority in one or both directions. Needs root.
#
#   locks.sh [--kinds "KIND KIND KIND..."] [--partitions N]
#
#   --kinds        the servers: `ringkeeper` (the default: three of them), 3.8 or 3.9. Apache's servers fail this test
#   --partitions   how often each lock must move (default 6)
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
classes=$PEERS_DIR/locks
class_path=$("$harness/apache.sh" classpath 3.9)
mkdir -p "$classes" "$PEERS_DIR/tmp"
javac -Xlint:all,-processing,-classfile,-path -d "$classes" -cp "$class_path" "$here/locks/Latch.java"
export CLASSPATH=$classes:$class_path
exec "$python" "$here/locks.py" "$@"
