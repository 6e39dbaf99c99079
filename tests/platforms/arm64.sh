#!/usr/bin/env bash
# Builds the five programs for arm64 with the minimum Rust version, checks that the tree prefetches, and runs the server
# in ensembles with x86 servers (arm64.py). Needs root.
#
#   arm64.sh
#
# With RINGKEEPER_TEST_ARM64=DIRECTORY, it tests the arm64 server in that directory instead.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"

if [ "$(uname -m)" != x86_64 ] || [ ! -e /dev/net/tun ]; then
    echo "SKIPPED: the suite needs an x86 machine with /dev/net/tun"
    exit $skip_code
fi

programs=${RINGKEEPER_TEST_ARM64:-}
if [ -z "$programs" ]; then
    target=${CARGO_TARGET_DIR:-$repo/target}/arm64
    (
        cd "$repo"
        export PATH=$PEERS_DIR/rust-minimum/bin:$PATH CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
        rustc --version
        cargo build --locked --profile try --target aarch64-unknown-linux-gnu --target-dir "$target"
    )
    programs=$target/aarch64-unknown-linux-gnu/try
fi

# The C libraries have such instructions too, so only those from the tree's source count.
aarch64-linux-gnu-objdump --disassemble --no-show-raw-insn "$programs/ringkeeper" |
    awk -F : '/prfm\tpldl1keep/ { print $1 }' | tr -d ' ' |
    aarch64-linux-gnu-addr2line --functions --demangle --pretty-print --exe "$programs/ringkeeper" |
    grep --count 'tree\(::\|/\)store' | sed 's/^/prefetch instructions in the tree: /' || {
    echo "arm64.sh: the tree has no prefetch instruction" >&2
    exit 1
}

export QEMU_LD_PREFIX=/usr/aarch64-linux-gnu PYTHONPATH=$PYTHONPATH:$repo/tests/migration
exec "$repo/tests/packaging/packages/with_qemu.sh" unshare --net \
    "$python" "$here/arm64.py" "$programs/ringkeeper" "$PEERS_DIR/arm-machine"
