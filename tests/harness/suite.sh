#!/usr/bin/env bash
# Runs a command of tests/suites.toml for tests/run, in the top directory. Its first failing line ends it.
#
#   suite.sh COMMAND
#
# The command can use `serve` of standalone.sh, and the functions below.
set -euo pipefail

# All suites test the same server, whatever the caller's environment says.
unset RINGKEEPER
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
[ $# -eq 1 ] || usage
. "$harness/standalone.sh"
# Servers have four shards or more, even on two cores. Rust tests set the key themselves.
export JAVA_OPTS=-Dzookeeper.ringkeeper.clientShards=3

# Runs a check of safety or identity. After its failure, the suite gets no retry.
once() { "$@" || exit $(($? == skip_code ? skip_code : lost_code)); }

py() { "$harness/python" "$@"; }
rust() { "$harness/filtered.sh" "$@"; }
example() { "$target/debug/examples/$1" "${@:2}"; }

# Runs all tests of tests/it. Those that need test hooks get the server of `cargo test`, because no other has them.
all_of_it() {
    local with_hooks=(
        standalone::the_kept_files_have_all_writes_of_a_server_that_ran_alone
        status::a_member_that_has_led_alone_returns_without_its_data
        status::the_last_server_with_data_is_said_to_have_the_only_copy
        status::the_only_copy_is_not_truncated_by_a_leader_that_uses_its_epoch_again
    )
    # Beside other tests, its follower lags, and the writes of an optimized leader wait for a backlog of expiries.
    local alone=long_turns::no_wait_grows_while_a_leader_and_a_follower_apply_large_transactions
    cargo_test it -- "${with_hooks[@]/#/--skip=}" --skip=$alone
    rust it $alone
    RINGKEEPER_TEST_PROGRAMS=$target/debug rust it "${with_hooks[@]}"
}

# Runs the tests of tests/faults that the filters select, one at a time. Porcupine then checks their histories.
faults() {
    local histories
    histories=$(mktemp -d "$directory/histories.XXXXXX")
    RINGKEEPER_TEST_HISTORIES=$histories rust faults "$@" -- --ignored --test-threads 1
    "$PEERS_DIR/porcupine/check" "$histories"/*
}

# Runs the tests of a full disk on a real file system. Its mount ends with the mount namespace.
small_disk() {
    local disk=$directory/small-disk
    mkdir "$disk"
    truncate --size=24M "$disk.img"
    mkfs.ext4 -q -b 4096 -m 0 "$disk.img"
    # shellcheck disable=SC2016
    RINGKEEPER_TEST_SMALL_DISK=$disk unshare --mount sh -c 'mount -o loop "$0.img" "$0" && exec "$@"' "$disk" \
        "$harness/filtered.sh" it full_disk::a_small_file_system -- --ignored
}

# with_cores CORES COMMAND: runs a command of a suite as if the machine had so many cores. Servers use all of them.
with_cores() {
    cc -O1 -o "$directory/fake_cores" "$harness/fake_cores.c"
    RINGKEEPER_TEST_PLACEMENT=default "$directory/fake_cores" "$1" "$harness/suite.sh" "unset JAVA_OPTS; $2"
}

# Servers that start after this cannot use io_uring, as in most containers.
refuse_io_uring() {
    printf '#!/bin/sh\nexec python3 "%s" "%s" "$@"\n' "$harness/container.py" "$RINGKEEPER" >"$directory/ringkeeper"
    chmod +x "$directory/ringkeeper"
    RINGKEEPER=$directory/ringkeeper
}

serve_with_ttl() { serve extendedTypesEnabled=true znode.container.checkIntervalMs=500; }

kazoo() {
    serve
    tests/clients/kazoo.sh --stop "'$harness/ringkeeper.sh' stop '$config'" \
        --start "'$harness/ringkeeper.sh' start '$config'" "$server"
}

# zkcli CLIENT
zkcli() {
    serve_with_ttl
    tests/clients/zkcli.sh --client "$1" "$server" ttl
    serve
    tests/clients/zkcli.sh --client "$1" "$server"
}

# curator CLIENT
curator() {
    serve_with_ttl
    tests/clients/curator.sh --client "$1" --has ttl "$server" persistent-ttl
    serve
    tests/clients/curator.sh --client "$1" --has add-watch "$server"
}

cd "$repo"
eval "$1"
