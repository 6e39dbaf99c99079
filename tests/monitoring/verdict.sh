#!/usr/bin/env bash
# Tests the verdict and the alert rules with healthy load and with staged incidents: see verdict.py.
#
#   verdict.sh [STAGE...]
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

exec "$python" -u "$here/verdict.py" "$PEERS_DIR/prometheus/usr/bin" "$@"
