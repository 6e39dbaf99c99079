"""Runs an arm64 server as the leader and as a follower of two x86 servers. arm64.sh starts this in a network namespace.

    arm64.py SERVER MACHINE      MACHINE has a kernel with 16 KiB pages, its modules, and busybox

The server runs twice: under qemu-user, which has no io_uring, and on that kernel in an emulated machine.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from mixed import assert_same_digests, assert_same_trees, write_through
from partitions import ip
from servers import Ensemble, Server, scratch_directory, wait

PROGRAM, MACHINE = (Path(argument).resolve() for argument in sys.argv[1:])
LIBRARIES = Path("/usr/aarch64-linux-gnu")
HOST, GUEST = "10.64.0.1", "10.64.0.2"
# Emulation is slow, and a slow leader must stay the leader.
START_TIMEOUT_S = 300
ELECTIONS_MAX = 5
SETTINGS = ("ringkeeper.leaderTimeoutMs=0", "initLimit=120", "syncLimit=60")
INIT = f"""#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev
for module in virtio_mmio failover net_failover virtio_net; do insmod /$module.ko; done
ip link set lo up; ip link set eth0 up; ip address add {GUEST}/24 dev eth0
grep -m 1 KernelPageSize /proc/self/smaps
stty -echo
echo booted
while read -r command; do eval "$command"; done
"""


class X86(Server):
    def __init__(self, root, number):
        super().__init__(root, number)
        self.host = HOST


class UnderQemuUser(X86):
    """The kernel starts qemu, also when the server executes itself."""

    has_io_uring = False


class InMachine(Server):
    """`process` is the machine, whose console takes commands. It keeps running, with its files, between two starts."""

    has_io_uring = True

    def __init__(self, root, number):
        super().__init__(root, number)
        self.host = self.client_host = GUEST
        self.machine = None

    def boot(self):
        root, archive = Path(self.root, "initrd"), Path(self.root, "initrd.cpio")
        shutil.copytree(MACHINE, root, ignore=shutil.ignore_patterns("vmlinuz"))
        shutil.copytree(self.directory, root / self.directory.relative_to("/"))
        for directory in ("bin", "lib", "proc", "sys", "dev"):
            (root / directory).mkdir(exist_ok=True)
        (root / "busybox").rename(root / "bin/busybox")
        shutil.copy(PROGRAM, root / "bin/ringkeeper")
        for name in ("ld-linux-aarch64", "libc", "libdl", "libgcc_s", "libm", "libpthread", "librt"):
            shutil.copy(next(LIBRARIES.glob(f"lib/{name}.so.?")), root / "lib")
        (root / "init").write_text(INIT)
        (root / "init").chmod(0o755)
        subprocess.run(f"find . | cpio --quiet -o -H newc >'{archive}'", shell=True, cwd=root, check=True)
        command = ["qemu-system-aarch64", "-M", "virt", "-cpu", "neoverse-n1", "-m", "2G", "-smp", "2", "-no-reboot",
                   "-display", "none", "-serial", "stdio", "-kernel", MACHINE / "vmlinuz", "-initrd", archive,
                   "-append", "quiet panic=-1", "-netdev", "tap,id=net,ifname=arm,script=no,downscript=no",
                   "-device", "virtio-net-device,netdev=net"]
        with open(self.log, "a") as out:
            self.machine = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=out, text=True)
        self.log_start = 0
        wait("the machine to boot", lambda: "booted" in self.output() or self.machine.poll() is not None, START_TIMEOUT_S)
        assert "KernelPageSize: 16 kB" in " ".join(self.output().split()), self.output()

    def spawn(self, command):
        if not self.machine:
            self.boot()
        self.log_start, self.process = self.log.stat().st_size, self.machine
        print(f"ringkeeper start-foreground '{self.config}' &", file=self.machine.stdin, flush=True)

    def stop(self):
        if self.process and self.machine.poll() is None:
            print("kill -KILL $!; wait; echo stopped by the test", file=self.machine.stdin, flush=True)
            wait(f"{self} to stop", lambda: "stopped by the test" in self.output())
        self.process = None


def write_and_compare(ensemble, name):
    for server in ensemble.running():
        write_through(server, f"{name}-{server.number}")
    assert_same_digests(ensemble)
    assert_same_trees(ensemble)
    client = ensemble.leader().client()
    client.delete("/digests")
    client.stop()
    client.close()


def make_leader(ensemble, arm):
    """It has the highest number, but the others elect another server if it takes too long to open its quorum port."""
    for _ in range(ELECTIONS_MAX):
        leader = ensemble.wait_until_all_serve()
        if leader is arm:
            return
        print(f"{leader} leads, and restarts", flush=True)
        leader.restart()
    raise AssertionError(f"the arm64 server has won none of {ELECTIONS_MAX} elections")


def lead_and_follow(ensemble):
    first, second, arm = ensemble.servers
    arm.start(PROGRAM, ensemble.lines)
    first.start("ringkeeper", ensemble.lines)
    wait("the arm64 server to serve", arm.mode, START_TIMEOUT_S)
    assert ("Serving without io_uring" not in arm.output()) == arm.has_io_uring, arm.output()
    second.start("ringkeeper", ensemble.lines)
    make_leader(ensemble, arm)
    write_and_compare(ensemble, "leading")

    arm.stop()
    write_through(ensemble.wait_until_all_serve(), "missed")
    arm.start(PROGRAM, ensemble.lines)
    wait("the arm64 server to follow", lambda: arm.mode() == "follower", START_TIMEOUT_S)
    write_and_compare(ensemble, "following")


def test(kind):
    root = scratch_directory("arm64.")
    print(f"{kind.__name__}: {root}", flush=True)
    ensemble = Ensemble(root, [None] * 3, lambda root, n: (kind if n == 3 else X86)(root, n), settings=SETTINGS)
    try:
        with ensemble:
            lead_and_follow(ensemble)
    finally:
        if machine := getattr(ensemble.servers[2], "machine", None):
            machine.kill()
            machine.wait()
    shutil.rmtree(root)


ip("link set lo up", "tuntap add arm mode tap", f"address add {HOST}/24 dev arm", "link set arm up")
test(UnderQemuUser)
test(InMachine)
print("the arm64 server has led and followed, and all servers have the same trees and digests")
