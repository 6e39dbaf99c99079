#!/usr/bin/env bash
# Starts an Apache server on a snapshot that ringkeeper wrote. A client must read the same data there as from the Apache
# server that first had the data (tests/golden).
#
#   handback.sh 3.8|3.9
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
# This test writes the snapshot to $snapshots.
"$repo/tests/filtered" library apache_directory::a_snapshot_written_again >/dev/null
snapshots=${CARGO_TARGET_DIR:-$repo/target}/tmp/apache-$1-again
exec "$python" \
    "$here/handback.py" "$1" "$snapshots" "$repo/tests/golden/apache-$1"
