#!/usr/bin/env bash
# Runs the published tests of ZooKeeper and of its largest users with ringkeeper: see users/run.py.
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/peers/programs.sh
. "$peers_source/programs.sh"
export PEERS_DIR=${PEERS_DIR:-$peers_source/../../target/peers} PYTHONDONTWRITEBYTECODE=1
exec /usr/bin/python3 "$peers_source/users/run.py" "$@"
