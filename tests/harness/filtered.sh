#!/usr/bin/env bash
# Runs some tests of a test target with `cargo test`. Unlike cargo, it fails if one of the filters selects no test.
#
#   filtered.sh TARGET FILTER... [-- OPTION...]
#
# The options are those of Rust's test harness, such as --ignored.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
[[ $# -ge 2 && $2 != -- ]] || usage
tests=$1 filters=()
shift
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    filters+=("$1")
    shift
done
options=("${@:2}")

harness() { cargo_test "$tests" -- "$@"; }
list() { harness --list --format terse "$@" | sed -n 's/: test$//p' | sort; }

runnable=$(list "${options[@]}")
# The list also has the ignored tests that will not run.
if [[ " ${options[*]} " != *' --ignored '* && " ${options[*]} " != *' --include-ignored '* ]]; then
    ignored=$(list --ignored)
    runnable=$(comm -23 <(echo "$runnable") <(echo "$ignored"))
fi
for filter in "${filters[@]}"; do
    if ! grep -qF -- "$filter" <<<"$runnable"; then
        echo "filtered.sh: the filter $filter selects no test of $tests" >&2
        exit 1
    fi
done
harness "${filters[@]}" "${options[@]}"
