#!/usr/bin/env bash
# Tests the crates zookeeper-client and zookeeper-async against a running server. The tests are in rust_client/.
#
#   rust_client.sh [--has NEED]... HOST:PORT [TEST...]
#
#   --has NEED   also run the tests that need more than the basic operations of the server:
#                add-watch, counts (getAllChildrenNumber, getEphemerals), multi-read, whoami
#   TEST         run only the tests whose name contains one of these words
#
# The first run builds the crate, in $PEERS_DIR/rust_client_target, which takes a minute.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

has=()
while [ "${1:-}" = --has ] && [ $# -ge 2 ]; do
    has+=(--has "$2")
    shift 2
done
[ $# -ge 1 ] || usage

export CARGO_TARGET_DIR=$PEERS_DIR/rust_client_target
cargo build --quiet --locked --manifest-path "$here/rust_client/Cargo.toml"
"$harness/apache.sh" wait "$1" 10
# No backtrace, because the message of a failed test already says what it expected.
RUST_BACKTRACE=0 exec "$CARGO_TARGET_DIR/debug/rust_client" "$1" "${has[@]}" "${@:2}"
