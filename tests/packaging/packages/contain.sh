#!/usr/bin/env bash
# Runs the scripts of the image and the programs under test as a container would, without an image. Needs root.
#
#   contain.sh ROOT [-v SOURCE:TARGET]... [NAME=VALUE]... [-- COMMAND...]
#
# ROOT is the container's file system. It is created if it does not exist, and otherwise the container restarts. /usr is
# this machine's, and the network is the caller's. The entry point replaces this process, and runs as user 1000.
set -euo pipefail

if [ "$1" != --unshared ]; then exec unshare --mount "$0" --unshared "$@"; fi
root=$2
shift 2
. "$(dirname "${BASH_SOURCE[0]}")/../../harness/env.sh"

volume() {
    if [ -d "$1" ]; then
        mkdir -p "$root$2"
    elif [ ! -e "$root$2" ]; then
        install -D /dev/null "$root$2"
    fi
    mount --rbind "$1" "$root$2"
}

if [ ! -e "$root" ]; then
    mkdir -p "$root"/{etc,opt/ringkeeper/bin}
    mkdir -m 1777 "$root/tmp"
    ln -s usr/{bin,lib,lib64,sbin} "$root"
    echo 127.0.0.1 localhost >"$root/etc/hosts"
    echo 'hosts: files' >"$root/etc/nsswitch.conf"
    cp "$repo"/tools/*.sh "$root/opt/ringkeeper/bin"
    "$repo/packaging/image/layout" "$root"
fi
for directory in /usr /proc /dev /sys; do volume $directory $directory; done
for program in ringkeeper ringkeeper-cli; do volume "$RINGKEEPER_TEST_PROGRAMS/$program" /opt/ringkeeper/bin/$program; done

variables=(PATH=/opt/ringkeeper/bin:/usr/bin ZOOCFGDIR=/conf ZOO_CONF_DIR=/conf ZOO_LOG_DIR=/logs)
command=(zkServer.sh start-foreground)
while [ $# -gt 0 ]; do
    case $1 in
    -v) volume "${2%%:*}" "${2#*:}" && shift 2 ;;
    --) command=("${@:2}") && break ;;
    *) variables+=("$1") && shift ;;
    esac
done
exec chroot --userspec=1000:1000 "$root" env -i "${variables[@]}" /docker-entrypoint.sh "${command[@]}"
