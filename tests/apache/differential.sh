#!/usr/bin/env bash
# Sends the same requests to Apache and to the built ringkeeper, and compares the answers.
#
#   differential.sh                               repeat the scripts that have failed once, check that planted bugs are
#                                                 found, and run generated scripts: a fixed range of seeds and some new
#                                                 ones, with more than 200,000 requests
#   differential.sh --seeds 0..100000 --fresh 0   run more generated scripts
#   differential.sh --replay FILE... [--show]     run these scripts, such as tests/differential/regressions/*.txt
#
# The script passes all options to tests/differential/runner.rs, whose --help describes them. Both servers are new, have
# their data under target/tmp, and do not wait for flushes. With RINGKEEPER_TEST_APACHE_AGAIN=1, a second Apache server
# replaces ringkeeper. A difference is then a bug in the runner. RINGKEEPER_TEST_APACHE_VERSION is 3.9 by default.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
runner=$target/debug/examples/differential
# The digest of super:admin, with which the runner logs in.
super=super:xQJmxLMiHGwaqBvst5y6rkB6HQs=
mistakes=(version error time owner pzxid no-event late-event early-ping name null stays-open timeout trailing once)

"$harness/build.sh" differential
mkdir -p "$target/tmp"
directory=$(mktemp -d "$target/tmp/differential.XXXXXX")
left='' right=''
at_exit() {
    local code=$?
    [ -z "$left" ] || "$harness/apache.sh" stop --data "$directory/apache" || code=1
    case $right in
    apache) "$harness/apache.sh" stop --data "$directory/again" || code=1 ;;
    ringkeeper) "$harness/ringkeeper.sh" stop "$directory/zoo.cfg" || code=1 ;;
    esac
    if [ $code -eq 0 ]; then rm -rf "$directory"; else echo "logs are in $directory"; fi
    exit $code
}
trap at_exit EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

start_apache() {
    "$harness/apache.sh" start --data "$1" --port "$2" --heap 1g --cfg forceSync=no \
        --version "${RINGKEEPER_TEST_APACHE_VERSION:-3.9}" \
        --java "-Dzookeeper.DigestAuthenticationProvider.superDigest=$super" >/dev/null
}

free_port && left=127.0.0.1:$port
start_apache "$directory/apache" "${left##*:}"
free_port && address=127.0.0.1:$port
if [ -n "${RINGKEEPER_TEST_APACHE_AGAIN:-}" ]; then
    start_apache "$directory/again" "${address##*:}"
    right=apache
else
    printf '%s\n' tickTime=2000 "dataDir=$directory/data" "clientPort=${address##*:}" clientPortAddress=127.0.0.1 \
        maxClientCnxns=0 forceSync=no '4lw.commands.whitelist=*' \
        "DigestAuthenticationProvider.superDigest=$super" >"$directory/zoo.cfg"
    "$harness/ringkeeper.sh" start "$directory/zoo.cfg" >/dev/null
    right=ringkeeper
fi

compare() { "$runner" --left "$left" --right "$address" "$@"; }

if [ $# -gt 0 ]; then
    compare "$@"
    exit
fi
# The regressions run first, because one of them reads the content of new servers.
compare --replay "$repo"/tests/differential/regressions/*.txt
for mistake in "${mistakes[@]}"; do
    code=0
    compare --seeds 0..300 --fresh 0 --plant "$mistake" >"$directory/planted" || code=$?
    # Exit code 1 means a difference, 0 means none, and other codes mean that the comparison failed.
    if [ $code -ne 1 ]; then
        cat "$directory/planted"
        echo "differential: the planted mistake $mistake was not found"
        exit 1
    fi
done
echo "${#mistakes[@]} planted mistakes, all found"
compare --seeds 0..6000 --fresh 300 --requests-min 200000
