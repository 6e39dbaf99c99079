#!/usr/bin/env bash
# Installs the five programs with cargo, from a checkout and from its git URL, and runs them in another directory.
#
#   cargo.sh CHECKOUT
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
# Reuses compiled crates.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$1/target}

for source in "--path $1" "--git file://$1 ringkeeper"; do
    echo "cargo install $source"
    rm -rf "${directory:?}"/{bin,.crates*}
    # shellcheck disable=SC2086
    (cd "$directory" && cargo install --quiet --locked --profile try --root "$directory" $source)
    diff <(ls "$directory/bin") <(printf '%s\n' ringkeeper{,-cli,-latency,-log,-snapshot})
    for program in "$directory"/bin/*; do "$program" --version; done
    free_port
    printf '%s\n' "dataDir=$directory/data" "clientPort=$port" clientPortAddress=127.0.0.1 admin.enableServer=false \
        >"$directory/zoo.cfg"
    RINGKEEPER=$directory/bin/ringkeeper "$harness/ringkeeper.sh" start "$directory/zoo.cfg"
    "$harness/ringkeeper.sh" stop "$directory/zoo.cfg"
done
