#!/usr/bin/env bash
# Boots Debian's kernels in QEMU, and runs the tests that depend on the kernel there. Needs root and an x86 machine.
#
#   kernels.sh [RELEASE...]      Debian releases; by default all that `install.sh kernels` has installed
#
# The guest has no network device. It sees the host's files read-only, and writes to a disk of its own. QEMU emulates
# the processor, so the programs under test should be a release build. RINGKEEPER_TEST_FILTERS selects other tests of
# tests/faults.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
kernels=$PEERS_DIR/kernels
# For a guest that hangs. The tests take 8 minutes on two cores, and twice that on a busy machine.
guest_seconds_max=1400
filters=${RINGKEEPER_TEST_FILTERS:-host_load:: file_systems::device_with_fua power::one_server_loses corruption:: \
processes::histories_hold_under_mixed_faults}

if [ "$(uname -m)" != x86_64 ]; then
    echo "SKIPPED: the suite needs an x86 machine"
    exit $skip_code
fi

tests=$(cargo_test faults --no-run --message-format=json |
    sed -n 's|.*"src_path":"[^"]*/faults/main.rs".*"executable":"\([^"]*\)".*|\1|p')
scratch=$target/tmp
mkdir -p "$scratch"
work=$(mktemp -d "$scratch/kernels.XXXXXX")
trap 'rm -rf "$work"' EXIT

# Writes the initial file system for the kernel in directory $1 to standard output.
initrd() {
    local root=$work/initrd name
    rm -rf "$root"
    mkdir -p "$root"
    cp -r "$1/modules" "$(command -v busybox)" "$root"
    cp "$here/kernels_init.sh" "$root/init"
    {
        printf 'scratch=%q tests=%q filters=%q\n' "$scratch" "$tests" "$filters"
        echo 'export RINGKEEPER_TEST_CUTS=10 RINGKEEPER_TEST_CORRUPTIONS=10'
        for name in PATH "${!RINGKEEPER_TEST_@}"; do
            [ "$name" = RINGKEEPER_TEST_SKIP_LOG ] || printf 'export %s=%q\n' "$name" "${!name}"
        done
    } >"$root/settings"
    (cd "$root" && find . | cpio --quiet -o -H newc)
}

[ $# -gt 0 ] || { cd "$kernels" && set -- *; }
failed=()
for release in "$@"; do
    initrd "$kernels/$release" >"$work/initrd.cpio"
    rm -f "$work/disk"
    truncate --size=8G "$work/disk"
    mkfs.ext4 -q -E lazy_journal_init=1,nodiscard -O uninit_bg "$work/disk"
    timeout --foreground $guest_seconds_max qemu-system-x86_64 -accel tcg -cpu Nehalem -smp 2 -m 2G -no-reboot -nic none \
        -display none -serial stdio -kernel "$kernels/$release/vmlinuz" -initrd "$work/initrd.cpio" \
        -append 'console=ttyS0 loglevel=1 panic=-1 mitigations=off' \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
        -virtfs local,path=/,mount_tag=host,security_model=none,multidevs=remap,readonly=on </dev/null |
        tr -d '\r' | tee "$work/console" || true
    grep -qx 'the tests have passed' "$work/console" || failed+=("$release")
done
[ ${#failed[@]} -eq 0 ] || {
    echo "kernels.sh: tests failed on the kernel of ${failed[*]}" >&2
    exit 1
}
