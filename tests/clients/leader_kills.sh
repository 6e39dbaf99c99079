#!/usr/bin/env bash
# Counts what clients in C, Java, Python (kazoo) and Rust lose when the leader of an ensemble is killed again and again.
# Only clients of the killed server may lose their connection, and with it one write.
#
#   leader_kills.sh [--kinds "KIND KIND KIND"] [--kills N] [--clients N]
#
#   --kinds      the servers: `ringkeeper` (the default), 3.8 or 3.9. With Apache's servers, the script only shows the
#                figures
#   --kills      how often the leader is killed (default 3)
#   --clients    clients of each language (default 3)
#
# $RINGKEEPER is the program. The first run builds the clients.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
built=$PEERS_DIR/leader_kills
class_path=$("$harness/apache.sh" classpath 3.9)
mkdir -p "$built" "$PEERS_DIR/tmp"
javac -Xlint:all,-processing,-classfile,-path -d "$built" -cp "$class_path" "$here/leader_kills/Counter.java"
gcc -O1 -Wall -Wextra -DTHREADED -o "$built/counter" "$here/leader_kills/counter.c" -lzookeeper_mt
CARGO_TARGET_DIR=$PEERS_DIR/rust_client_target \
    cargo build --quiet --locked --manifest-path "$here/rust_client/Cargo.toml"
export COUNTER_CLASSES=$built:$class_path
exec "$python" "$here/leader_kills.py" "$@"
