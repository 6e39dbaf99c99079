#!/busybox sh
# The first process of a guest of kernels.sh: runs the tests in the host's root directory, and powers off.
# shellcheck shell=dash disable=SC1091,SC2154,SC2086,SC2016 # kernels.sh writes /settings, whose filters are words.

. /settings
/busybox mkdir /host
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t 9p -o ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000 host /host
/busybox mount -t proc none /host/proc
/busybox mount -t sysfs none /host/sys
/busybox mount -t devtmpfs none /host/dev
/busybox mount -t tmpfs none /host/run
/busybox mount -t ext4 -o noinit_itable /host/dev/vda "/host$scratch"
/busybox ip link set lo up
echo "Linux $(/busybox uname -r)"
export TMPDIR=/run
# As in the systemd unit. With the default of Linux before 5.16, the server would run on epoll.
# shellcheck disable=SC3045 # BusyBox has this option.
ulimit -l 65536
# The first run of strace is slow, and would shorten a measurement.
run='timeout 60 strace -f -o /dev/null true
if "$@"; then echo "the tests have passed"; else dmesg | tail -n 20; fi
sleep 1; echo o >/proc/sysrq-trigger; sleep 60'
exec /busybox switch_root /host /bin/sh -c "$run" sh \
    "$tests" --ignored --test-threads 1 --color never --nocapture $filters
