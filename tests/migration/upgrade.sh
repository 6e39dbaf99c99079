#!/usr/bin/env bash
# Upgrades three servers from the previous release by a rolling restart under load, and goes back. After each step,
# the leader is killed. No write and no session may be lost. One backup continues through all steps, and each of its
# states must restore. Needs root.
#
#   upgrade.sh [PROGRAM]
#
# PROGRAM is the `ringkeeper` of that release, with its `ringkeeper-snapshot` beside it. Without it, the script builds
# the last release from the git history, once.
set -euo pipefail

# The commit of the last release.
released=cb062f45

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
mkdir -p "$PEERS_DIR/tmp"

build_release() (
    source=$(mktemp -d "$PEERS_DIR/tmp/release.XXXXXX")
    trap 'rm -rf "$source"' EXIT
    git -C "$repo" archive $released | tar -xC "$source"
    cd "$source"
    # The load is light, so the time of the build matters more than the speed of the server.
    export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_OPT_LEVEL=0
    cargo build --quiet --locked --bin ringkeeper --bin ringkeeper-snapshot --target-dir target
    mkdir -p "${program%/*}"
    mv target/debug/ringkeeper{-snapshot,} "${program%/*}"
)

program=${1:-$(realpath "$PEERS_DIR")/ringkeeper-$released/ringkeeper}
if [ $# -eq 0 ] && [ ! -x "$program" ]; then
    if ! git -C "$repo" cat-file -e "$released^{commit}" 2>/dev/null; then
        echo "SKIPPED: this clone lacks the released commit $released. Run: git fetch --unshallow"
        exit $skip_code
    fi
    echo "building $released"
    build_release
fi
exec "$python" "$here/upgrade.py" "$program"
