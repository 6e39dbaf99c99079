#!/usr/bin/env bash
# Runs `ringkeeper trial` against Apache ensembles, and `ringkeeper prepare-apache` for the way back.
#
#   trial.sh 3.8|3.9
#
# The tests:
# - Without load, a trial changes no file, member or znode, also if it is killed.
# - Under load, it is not ready while the servers have Java options that their files lack, and then it is. It follows a
#   change of the members and of the leader.
# - It joins servers that use TLS and SASL.
# - ringkeeper replaces all servers, and crashes. After `prepare-apache`, Apache has each acknowledged write.
#
# $RINGKEEPER is the program. After a failure, target/tmp/trial.* still has the logs and data of the servers.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -eq 1 ] || usage
exec "$python" "$here/trial.py" "$1"
