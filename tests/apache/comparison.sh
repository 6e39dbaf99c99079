#!/usr/bin/env bash
# Runs the same schedules of faults on Apache 3.9 and on ringkeeper, with Apache's Java client, and fails on
# harm. docs/internals/testing.md describes the faults, the counts and the verdict. Needs root.
#
#   comparison.sh [--seed N] [--kind KIND]... [--part I N] [--jobs N] [--control | --safety]
#                 [KIND:SECONDS[:SHAPE[:SEED]]...]
#
# Without schedules as arguments, it runs ten lengths of each kind, and some faults with one server down or with a
# large tree. comparison/schedules.py lists kinds and shapes.
#
#   --seed     chooses the lengths and shapes. The default is $RINGKEEPER_TEST_SEED, or 0
#   --kind     only this kind
#   --part     only each Nth schedule, from the Ith on
#   --jobs     schedules that run at the same time (default 4). Each has two ensembles
#   --control  compares Apache with itself, which shows what chance decides
#   --safety   runs only ringkeeper, and so checks only writes and locks
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
source=$here/comparison

# Servers, networks and files end with these namespaces.
if [ $$ -ne 1 ]; then
    unshare --net --mount --pid --fork true || exit 77
    exec unshare --net --mount --pid --kill-child --mount-proc "${BASH_SOURCE[0]}" "$@"
fi
ip link set lo up
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns
# The servers' files are in memory, so that other users of the disk cause no fault.
export MEMORY_DIR=$PEERS_DIR/comparison
mkdir -p "$MEMORY_DIR"
mount -t tmpfs tmpfs "$MEMORY_DIR"

"$python" -m unittest discover --quiet --start-directory "$source"

class_path=$("$harness/apache.sh" classpath 3.9)
export CLASSPATH=$MEMORY_DIR/classes:$class_path SLOW_FLUSH_LIBRARY=$MEMORY_DIR/slow_flush.so
javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -J-XX:-UsePerfData -Xlint:all,-processing,-classfile,-path,-try \
    -d "$MEMORY_DIR/classes" "$source"/*.java
gcc -Wall -shared -fPIC -o "$SLOW_FLUSH_LIBRARY" "$source/slow_flush.c"
exec "$python" "$source/main.py" "$@"
