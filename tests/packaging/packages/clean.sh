#!/usr/bin/env bash
# Installs each package of a release in a clean root, and checks that it has the tarball's programs and serves a client.
# arm64 runs under qemu. packaging/release calls this script, and `install.sh release` makes the roots.
#
#   clean.sh DIRECTORY VERSION ARCHITECTURE
#
# The tarball's root has only RHEL 8's glibc 2.28, and the system calls of its kernel. The .rpm is installed on Debian,
# so rpm cannot check its dependencies.
set -euo pipefail

. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"

# In namespaces of its own, the default ports are free, and all mounts and processes end with the script.
if [ "$1" != --unshared ]; then
    directory=$(mktemp -d)
    trap 'rm -rf "$directory"' EXIT
    "$here/with_qemu.sh" unshare --mount --net --pid --kill-child --mount-proc "$0" --unshared "$directory" "$@"
    exit
fi
directory=$2 dist=$3 version=$4 architecture=$5
case $architecture in
amd64) cpu=x86_64 suffix='' ;;
arm64) cpu=aarch64 suffix=-arm64 ;;
esac
ip link set lo up

fail() {
    echo "clean.sh: $architecture, ${root##*/}: $*" >&2
    tail -n 20 "$root.log" >&2
    exit 1
}

mount_kernel_directories() {
    for place in proc dev sys; do
        mkdir -p "$root/$place"
        mount --rbind /$place "$root/$place"
    done
}

# serves BIN COMMAND...: checks the programs in BIN of $root, starts a server with COMMAND, writes, reads and stops it.
serves() {
    local bin=$1 program pid
    shift
    for program in "$directory"/tarball/opt/ringkeeper/bin/ringkeeper*; do
        cmp "$program" "$root$bin/${program##*/}"
        [[ $(chroot "$root" "$bin/${program##*/}" --version) == *"$version"* ]] || fail "${program##*/} is not $version"
    done
    "$@" >"$root.log" 2>&1 &
    pid=$!
    wait_until_serving 127.0.0.1 2181 120 $pid || fail "no server answers"
    chroot "$root" "$bin/ringkeeper-cli" -server 127.0.0.1:2181 create /fruit apple
    [ "$(chroot "$root" "$bin/ringkeeper-cli" -server 127.0.0.1:2181 get /fruit)" = apple ] || fail "the znode is wrong"
    kill $pid
    wait $pid || fail "the server exited with $?"
    echo "$architecture, ${root##*/}: serves"
}

# Checks that the links of the manual in directory $1 of $root lead to files. Code blocks have no links.
check_links() {
    local page link
    for page in "$root$1"/{README,CHANGELOG}.md "$root$1"/docs/{,internals/,internals/decisions/}*.md; do
        [ -f "$page" ] || fail "there is no $page"
        while read -r link; do
            [ -e "${page%/*}/$link" ] || fail "$page has a broken link to $link"
        done < <(grep -v '^    ' "$page" | grep -oP '\]\(\K(?!https?:)[^)#]+')
    done
}

# Starts the server as the installed unit of systemd would, which cannot run under qemu.
serves_as_service() {
    local command
    read -ra command < <(sed -n 's/^ExecStart=//p' "$root/usr/lib/systemd/system/ringkeeper.service")
    serves /usr/bin chroot --userspec=zookeeper:zookeeper "$root" env ZOO_LOG_DIR=/var/log/zookeeper "${command[@]}"
}

root=$directory/tarball
tools=$PEERS_DIR/release-tools
mkdir -p "$root"/{opt/ringkeeper,tmp}
cp -a "$tools/$cpu-conda-linux-gnu/sysroot/lib64" "$root"
ln -s lib64 "$root/lib"
cp "$tools/lib/gcc/$cpu-conda-linux-gnu"/*/libgcc_s.so.1 "$root/lib64"
chroot "$root" /lib64/libc.so.6 | grep 'version 2\.28\.'
mount_kernel_directories
tar -C "$root/opt/ringkeeper" --strip-components=1 -xzf "$dist/ringkeeper-$version$suffix.tar.gz"
if readelf --dynamic "$root"/opt/ringkeeper/bin/ringkeeper* | grep -E 'RPATH|RUNPATH'; then
    fail "a program looks for libraries in a directory of the build"
fi
serves /opt/ringkeeper/bin /usr/bin/python3 "$harness/container.py" --rhel-8 \
    chroot "$root" /opt/ringkeeper/bin/ringkeeper start-foreground /opt/ringkeeper/conf/zoo_sample.cfg
grep 'Serving without io_uring' "$root.log" || fail "the server has used io_uring"
check_links /opt/ringkeeper

root=$directory/deb
cp -a "$PEERS_DIR/clean-$architecture" "$root"
mount_kernel_directories
cp "$dist/ringkeeper_${version}_$architecture.deb" "$root/ringkeeper.deb"
chroot "$root" dpkg --install /ringkeeper.deb >"$root.log" 2>&1 || fail "the installation fails"
serves_as_service
check_links /usr/share/doc/ringkeeper

root=$directory/rpm
cp -a "$PEERS_DIR/clean-$architecture" "$root"
mount_kernel_directories
rpm --root "$root" --install --nodeps --ignorearch "$dist/ringkeeper-$version-1.$cpu.rpm" >"$root.log" 2>&1 ||
    fail "the installation fails"
serves_as_service
check_links /usr/share/doc/ringkeeper

root=$directory/image
skopeo --override-arch "$architecture" copy --quiet "oci-archive:$dist/ringkeeper-$version-oci.tar" "oci:$root.oci:$version"
umoci raw unpack --image "$root.oci:$version" "$root"
mount_kernel_directories
mapfile -t variables < <(skopeo inspect --format '{{range .Env}}{{println .}}{{end}}' "oci:$root.oci:$version" | grep .)
serves /opt/ringkeeper/bin chroot --userspec=1000:1000 "$root" env -i "${variables[@]}" \
    /docker-entrypoint.sh zkServer.sh start-foreground
chroot "$root" flock --version
