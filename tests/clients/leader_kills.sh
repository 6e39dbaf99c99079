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

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export PEERS_DIR=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
built=$PEERS_DIR/leader_kills
class_path=$("$peers_source/apache.sh" classpath 3.9)
mkdir -p "$built" "$PEERS_DIR/tmp"
javac -Xlint:all,-processing,-classfile,-path -d "$built" -cp "$class_path" "$peers_source/leader_kills/Counter.java"
gcc -O1 -Wall -Wextra -DTHREADED -o "$built/counter" "$peers_source/leader_kills/counter.c" -lzookeeper_mt
CARGO_TARGET_DIR=$PEERS_DIR/rust_client_target \
    cargo build --quiet --locked --manifest-path "$peers_source/rust_client/Cargo.toml"
export COUNTER_CLASSES=$built:$class_path PYTHONPATH=$PEERS_DIR/kazoo PYTHONDONTWRITEBYTECODE=1
exec "$PEERS_DIR/venv/bin/python" "$peers_source/leader_kills.py" "$@"
