#!/usr/bin/env bash
# Writes new files to tests/golden/apache-VERSION: the data directory of an Apache server, and dump.txt with all data
# that a client can read at the end.
#
#   golden.sh VERSION    3.4 to 3.9, see apache.sh
#
# The script fills the server, restarts it, and then changes more data. The restart writes a snapshot, so the directory
# has a log, a snapshot, and a newer log. The script removes the zeros that Apache leaves at the end of a log.
#
# Times, session ids and digests differ in each run; no test depends on them.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
exec "$python" \
    "$here/golden.py" "$1" "$repo/tests/golden/apache-$1"
