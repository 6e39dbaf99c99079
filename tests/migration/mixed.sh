#!/usr/bin/env bash
# Tests ensembles of ringkeeper and Apache servers. Each kind leads, follows, and is replaced by the other.
#
#   mixed.sh 3.8|3.9|3.10 [--brief|--long]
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
# - Only with 3.10: servers with its new settings are replaced and come back, on the same zoo.cfg (settings_3_10.py).
# - Reconfiguration under load: servers join, become observers and then participants again, and leaders are removed
#   (reconfig.py).
# - Answers: many sessions write and sync at every server, with a leader of either kind. Every request must get an
#   answer (answers.py).
#
# $RINGKEEPER is the program. After a failure, target/tmp still has the logs and data of the servers, in
# mixed.*, secured.*, reconfig.* or answers.*.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
[ $# -ge 1 ] || usage
class_path=$("$harness/apache.sh" classpath "$1")
classes=$PEERS_DIR/mixed-classes/$1
mkdir -p "$classes"
javac -Xlint:all,-processing,-classfile,-path -d "$classes" -cp "$class_path" "$here/mixed/JavaLoad.java"
export JAVA_LOAD=$classes:$class_path
"$python" "$here/mixed.py" "$@"
[ "${2:-}" != --brief ] || exit 0
[ "$1" != 3.9 ] || "$python" "$here/secured.py"
[ "$1" != 3.10 ] || "$python" "$here/settings_3_10.py"
"$python" "$here/reconfig.py" "$@"
exec "$python" "$here/answers.py" "$@"
