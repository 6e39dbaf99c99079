#!/usr/bin/env bash
# Starts an Apache server on a snapshot that ringkeeper wrote. A client must read the same data there as from the Apache
# server that first had the data (tests/golden).
#
#   handback.sh 3.8|3.9
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repo=$(cd "$peers_source/../.." && pwd)
peers_dir=${PEERS_DIR:-$repo/target/peers}
[ $# -eq 1 ] || {
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
}
# This test writes the snapshot to $snapshots.
"$repo/tests/filtered" library apache_directory::a_snapshot_written_again >/dev/null
snapshots=${CARGO_TARGET_DIR:-$repo/target}/tmp/apache-$1-again
PYTHONPATH=$peers_dir/kazoo PYTHONDONTWRITEBYTECODE=1 exec "$peers_dir/venv/bin/python" \
    "$peers_source/handback.py" "$1" "$snapshots" "$repo/tests/golden/apache-$1"
