# shellcheck shell=bash disable=SC2034
# The paths and settings of all suites. Their scripts source this file.
#
#   RINGKEEPER_TEST_PROGRAMS   the directory of the programs under test, by default that of `cargo build`
#   RINGKEEPER                 the server, by default the one in that directory
#   PEERS_DIR                  where install.sh puts the programs of other projects

# The directory of the calling script.
here=$(cd "$(dirname "${BASH_SOURCE[1]}")" && pwd)
harness=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repo=${harness%/*/*}
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$repo/target}")
RINGKEEPER_TEST_PROGRAMS=$(realpath --canonicalize-missing "${RINGKEEPER_TEST_PROGRAMS:-$target/debug}")
export RINGKEEPER_TEST_PROGRAMS RINGKEEPER=${RINGKEEPER:-$RINGKEEPER_TEST_PROGRAMS/ringkeeper}
export PEERS_DIR=${PEERS_DIR:-$repo/target/peers}
export PYTHONPATH=$harness:$PEERS_DIR/kazoo PYTHONDONTWRITEBYTECODE=1
python=$PEERS_DIR/venv/bin/python
# The exit codes of a suite that cannot run on this machine, and of one that has found lost data.
skip_code=77 lost_code=3

. "$harness/process.sh"

# Prints the comment at the top of the calling script, and exits.
usage() {
    sed -n '2,/^set -euo/{/^#/{s/^# \{0,1\}//;p}}' "${BASH_SOURCE[1]}" >&2
    exit 2
}

# cargo_test TARGET [OPTION...]: for programs from elsewhere, it builds only the package of the tests, without a server.
cargo_test() {
    local selection=(--package ringkeeper-tests)
    case $1:$RINGKEEPER_TEST_PROGRAMS in
    library:* | *:"$target/debug" | *:"$target/tested/bin") selection=() ;;
    esac
    (cd "$repo" && cargo test --locked "${selection[@]}" --test "$@")
}
