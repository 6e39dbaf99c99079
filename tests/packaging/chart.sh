#!/usr/bin/env bash
# Renders the Helm chart with every value, and checks the objects. Needs no cluster and no server.
#
#   chart.sh [OPTION...]    the options of Python's unittest, such as `-k password`
#
# The exit code is 77 if Helm is missing. kubernetes.sh tests the chart on a real node.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
helm=$PEERS_DIR/helm

if [ ! -e "$helm/.complete" ]; then
    echo "SKIPPED: there is no Helm here, because micromamba is missing. It installs programs of conda-forge"
    exit $skip_code
fi
PATH=$(realpath "$helm")/bin:$PATH exec /usr/bin/python3 -m unittest discover -s "$here/chart" "$@"
