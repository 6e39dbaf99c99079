#!/usr/bin/env bash
# Builds the packages from the programs under test, and tests them in a shell, in runc, and on a Debian with
# systemd.
#
#   packages.sh
#
# With RINGKEEPER_TEST_PACKAGES=DIRECTORY, it tests the packages in that directory instead.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../harness/env.sh"
packages=${RINGKEEPER_TEST_PACKAGES:-$repo/target/packages}
debian=$PEERS_DIR/debian
version=$(cd "$repo" && cargo pkgid)
version=${version##*[#@]}
deb=$packages/ringkeeper_${version}_$(dpkg --print-architecture).deb
failed=0

check() {
    printf '\n--- %s\n' "$*"
    (cd "$here/packages" && "./$1" "${@:2}") || failed=1
}

[ -n "${RINGKEEPER_TEST_PACKAGES:-}" ] ||
    ALLOW_TEST_HOOKS=yes CHECK_IMAGE_SIZE=no "$repo/packaging/build" "$RINGKEEPER_TEST_PROGRAMS"
check tarball.sh "$packages/ringkeeper-$version.tar.gz"
check service.sh "$packages/ringkeeper-$version.tar.gz" "$debian"
check image.sh "$packages/ringkeeper-$version-oci.tar"
check debian.sh "$deb" "$debian"
check walk.sh "$deb" "$debian"
check rpm.sh "$packages/ringkeeper-$version-1.$(uname -m).rpm" "$debian"
exit $failed
