#!/usr/bin/env bash
# Tests Curator's recipes, which use Apache's Java client, against a running server.
#
#   curator.sh [--client 3.8|3.9] [--has add-watch] [--has ttl] HOST:PORT [TEST...]
#
#   --client         3.8: Debian's Curator 5.4 with ZooKeeper's client 3.8.0 (the default);
#                    3.9: Curator 5.9 with the client 3.9.6
#   --has add-watch  also test the recipes that need persistent watches (addWatch), such as CuratorCache
#   --has ttl        also test PersistentTtlNode. The server needs extendedTypesEnabled=true, and must check containers
#                    at least every second
#   TEST             run only the tests whose name contains one of these words
#
# The script first compiles the programs in curator/, which takes about two seconds.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

client=3.8 has=()
while [ $# -ge 2 ]; do
    case $1 in
    --client) client=$2 ;;
    --has) has+=(--has "$2") ;;
    *) break ;;
    esac
    shift 2
done
[ $# -ge 1 ] || usage

class_path=$("$harness/apache.sh" classpath "$client")
if [ "$client" = 3.8 ]; then
    for jar in curator-client curator-framework curator-recipes guava; do
        class_path+=:/usr/share/java/$jar.jar
    done
fi

classes=$PEERS_DIR/curator-classes/$client
rm -rf "$classes"
mkdir -p "$classes"
javac -Xlint:all,-processing,-classfile,-path,-try -d "$classes" -cp "$class_path" "$here"/curator/*.java

"$harness/apache.sh" wait "$1" 10
# Lost connections, which some tests cause, fill the log with warnings.
log=$PEERS_DIR/curator-$client.log
if ! java -Xmx256m -XX:+UseSerialGC -Dorg.slf4j.simpleLogger.defaultLogLevel=warn \
    -cp "$classes:$class_path" Suite "$1" "${has[@]}" "${@:2}" 2>"$log"; then
    echo "curator: the clients' log is $log"
    exit 1
fi
