# shellcheck shell=bash
# The programs under test. Other scripts source this file.
#
#   RINGKEEPER_TEST_PROGRAMS   their directory, by default that of `cargo build`
#   RINGKEEPER                 the server, by default the one in that directory

: "${RINGKEEPER_TEST_PROGRAMS:=${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../../target}/debug}"
RINGKEEPER_TEST_PROGRAMS=$(realpath --canonicalize-missing "$RINGKEEPER_TEST_PROGRAMS")
export RINGKEEPER_TEST_PROGRAMS RINGKEEPER=${RINGKEEPER:-$RINGKEEPER_TEST_PROGRAMS/ringkeeper}
