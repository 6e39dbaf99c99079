#!/usr/bin/env bash
# Builds what suites need. tests/run calls this with the `builds` of tests/suites.toml.
#
#   build.sh PART...
#
#   server                 an optimized server without test hooks. It has no LTO, which takes minutes
#   programs               that server and the tools of `cargo test`, in target/tested/bin
#   it, faults, library    these Rust tests
#   differential           the runner of tests/differential
#   sim                    the simulator, the search and the scan, optimized
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
[ $# -ge 1 ] || usage
cd "$repo"

# An incremental build would need a tenth more instructions than benches/instructions.json has.
build_server() {
    CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_LTO=false \
        cargo build-server --quiet --locked --target-dir "$target/tested"
}

for part; do
    case $part in
    server) build_server ;;
    programs)
        build_server
        # With an example, the crates have the features of `cargo test`, and are not compiled again.
        cargo build --quiet --locked --profile test --bins --example differential
        mkdir -p "$target/tested/bin"
        # Unchanged programs stay, because another run may be using them.
        install --compare "$target/tested/release/ringkeeper" \
            "$target"/debug/ringkeeper-{cli,latency,log,snapshot} "$target/tested/bin"
        ;;
    it | faults | library) cargo_test "$part" --quiet --no-run ;;
    differential) cargo build --quiet --locked --profile test --example differential ;;
    sim) cargo build-sim --quiet --locked ;;
    *) usage ;;
    esac
done
