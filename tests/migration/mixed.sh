#!/usr/bin/env bash
# Tests ensembles of ringkeeper and Apache servers. Each kind leads, follows, and is replaced by the other.
#
#   mixed.sh 3.8|3.9 [--brief|--long]
#
#   --brief   test only two mixes, one ringkeeper server with two Apache servers and the reverse, and a broken connection
#   --long    replace servers more often
#
# The tests:
# - Every mix of three servers: clients write through each server, leaders are killed, and servers come back. At the
#   end, all servers must have the same tree and the same digest.
# - A broken connection: ringkeeper loses its connection to an Apache leader that goes on, and keeps its clients.
# - Observers: an observer of either kind learns from followers of the other kind. Its follower is killed.
# - Full epochs: a ringkeeper leader with an Apache follower fills its epochs.
# - Replacement: ringkeeper replaces the servers of an Apache ensemble one by one, and Apache replaces them again, under
#   load by kazoo and Apache's Java client. No acknowledged write may be lost, and the sessions must survive.
# - Security, only with 3.9: an ensemble of 3.8, 3.9 and ringkeeper uses TLS and logins for all connections
#   (secured.py).
# - Reconfiguration under load: servers join, become observers and then participants again, and leaders are removed
#   (reconfig.py).
# - Answers: many sessions write and sync at every server, with a leader of either kind. Every request must get an
#   answer (answers.py).
#
# $RINGKEEPER is the program. After a failure, target/tmp still has the logs and data of the servers, in
# mixed.*, secured.*, reconfig.* or answers.*.
set -euo pipefail

peers_source=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
peers_dir=${PEERS_DIR:-$(cd "$peers_source/../.." && pwd)/target/peers}
[ $# -ge 1 ] || {
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[0]}" >&2
    exit 2
}
class_path=$("$peers_source/apache.sh" classpath "$1")
classes=$peers_dir/mixed-classes/$1
mkdir -p "$classes"
javac -Xlint:all,-processing,-classfile,-path -d "$classes" -cp "$class_path" "$peers_source/mixed/JavaLoad.java"
export JAVA_LOAD=$classes:$class_path
export PYTHONPATH=$peers_dir/kazoo PYTHONDONTWRITEBYTECODE=1
"$peers_dir/venv/bin/python" "$peers_source/mixed.py" "$@"
[ "${2:-}" != --brief ] || exit 0
[ "$1" != 3.9 ] || "$peers_dir/venv/bin/python" "$peers_source/secured.py"
"$peers_dir/venv/bin/python" "$peers_source/reconfig.py" "$@"
exec "$peers_dir/venv/bin/python" "$peers_source/answers.py" "$@"
