#!/usr/bin/env bash
# Runs the server and the shell from the tarball, as docs/installing.md says.
#
#   tarball.sh ARCHIVE
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"
directory=$(mktemp -d)
tar -xzf "$1" -C "$directory"
cd "$directory"/ringkeeper-*
at_exit() {
    bin/zkServer.sh stop || true
    rm -rf "$directory"
}
trap at_exit EXIT

free_port
sed "s|^dataDir=.*|dataDir=$directory/data|; s|^clientPort=.*|clientPort=$port|" conf/zoo_sample.cfg >conf/zoo.cfg
echo admin.enableServer=false >>conf/zoo.cfg
bin/zkServer.sh start
bin/zkCli.sh -server "127.0.0.1:$port" create /fruit apple
bin/zkCli.sh -server "127.0.0.1:$port" get /fruit | grep -x apple
ls logs/*.out
for program in bin/ringkeeper*; do
    if readelf --section-headers --wide "$program" | grep -F .debug_info; then
        echo "tarball.sh: $program has debug information" >&2
        exit 1
    fi
done
