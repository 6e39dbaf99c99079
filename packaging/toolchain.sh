# shellcheck shell=bash
# The compilers of a release, as `tests/harness/install.sh release` installs them. packaging/release sources this file.
#
# The C compilers link against glibc 2.28, that of RHEL 8, so the programs run there and with all later versions.

peers_dir=${PEERS_DIR:-$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/target/peers}

# Makes the cargo commands of this shell use these compilers.
use_release_toolchain() {
    local cpu tools
    export PATH=$peers_dir/rust-minimum/bin:$peers_dir/cargo-auditable/bin:$PATH
    for cpu in x86_64 aarch64; do
        tools=$peers_dir/release-tools/bin/$cpu-conda-linux-gnu
        export "CC_${cpu}_unknown_linux_gnu=$tools-gcc" "AR_${cpu}_unknown_linux_gnu=$tools-ar"
        export "CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_LINKER=$tools-gcc"
    done
    # ARM kernels have pages of 4, 16 or 64 KiB. jemalloc runs only if its pages are at least as large.
    export AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
}
