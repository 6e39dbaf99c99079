#!/usr/bin/env bash
# Runs kazoo's own test suite against a running server.
#
#   kazoo.sh [--stop COMMAND --start COMMAND] [--has NEED]... HOST:PORT [PYTEST OPTION...]
#
#   --stop, --start   shell commands that stop and start the server $SERVER (HOST:PORT), and return when that is done.
#                     Without these commands, the tests that restart the server are skipped
#   --has NEED        also run the tests that need this feature. kazoo_suite/skips.txt lists the features, and all
#                     skipped tests with the reasons
#   HOST:PORT         the server, or several with commas. `ensemble` starts three new ones
#   PYTEST OPTION     such as `-k Lock` or `-v`
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

KAZOO_HAS=
while [ $# -ge 2 ]; do
    case $1 in
    --stop) export KAZOO_STOP_COMMAND=$2 ;;
    --start) export KAZOO_START_COMMAND=$2 ;;
    --has) KAZOO_HAS+=" $2" ;;
    *) break ;;
    esac
    shift 2
done
[ $# -ge 1 ] || usage
export KAZOO_HAS KAZOO_SERVERS=$1
shift
export KAZOO_SKIP_FILE=$here/kazoo_suite/skips.txt

[ "$KAZOO_SERVERS" = ensemble ] || "$harness/apache.sh" wait "${KAZOO_SERVERS%%,*}" 10

# Some tests behave differently if CI is set.
unset CI
cd "$PEERS_DIR/kazoo"
export PYTHONPATH=$PYTHONPATH:$here/kazoo_suite
# kazoo's own settings (addopts, log_cli) print every log line of every client.
exec "$python" -m pytest -p external_cluster -p no:cacheprovider \
    -o addopts= -o log_cli=false --timeout=60 --tb=short -rsfE --disable-warnings --quiet kazoo/tests "$@"
