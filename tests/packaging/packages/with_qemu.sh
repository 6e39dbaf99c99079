#!/usr/bin/env bash
# Runs a command while the kernel starts arm64 programs with qemu, also in a chroot. Needs root.
#
#   with_qemu.sh COMMAND...
#
# Debian's qemu-user-static registers qemu at boot. Without systemd this script does, until the command ends.
set -euo pipefail

formats=/proc/sys/fs/binfmt_misc
if [ "$1" != --unshared ]; then exec unshare --mount "$0" --unshared "$@"; fi
shift
[ -e $formats/register ] || mount -t binfmt_misc none $formats
[ -e $formats/qemu-aarch64 ] || cat /usr/lib/binfmt.d/qemu-aarch64.conf >$formats/register
exec "$@"
