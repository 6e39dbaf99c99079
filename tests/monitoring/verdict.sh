#!/usr/bin/env bash
# Tests the verdict and the alert rules with healthy load and with staged incidents: see verdict.py.
#
#   verdict.sh [STAGE...]
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
peers_dir=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}

export PYTHONPATH=$peers_dir/kazoo PYTHONDONTWRITEBYTECODE=1
exec "$peers_dir/venv/bin/python" -u "$peers_source/verdict.py" "$peers_dir/prometheus/usr/bin" "$@"
