"""A server whose instructions callgrind counts, and requests for it. Needs valgrind, which lacks io_uring."""

import contextlib
import ctypes
import errno
import os
import platform
import signal
import struct
from collections.abc import Iterator
from pathlib import Path

from harness import Server, fail, run
from wire import CHECK, CREATE, DELETE, GET_DATA, MULTI, OPEN, SET_DATA, Client, text

# With these arguments, the server does not execute itself again.
MAIN_CLASS = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
# glibc copies and clears large blocks with one `rep` instruction, which callgrind would count once for each byte.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff"
# From the kernel's headers.
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, PR_GET_AUXV = 22, 38, 0x41555856
SECCOMP_FILTER, SECCOMP_ERRNO, SECCOMP_ALLOW = 2, 0x50000, 0x7FFF0000


def request(op: int, path: str, size: int = 100, acl: bytes = OPEN, flags: int = 0) -> bytes:
    data, any_version = text(bytes(size)), struct.pack(">i", -1)
    rest = {CREATE: data + acl + struct.pack(">i", flags), SET_DATA: data + any_version, DELETE: any_version,
            CHECK: any_version, GET_DATA: bytes(1)}[op]
    return text(struct.pack(">ii", 1, op) + text(path.encode()) + rest)


@contextlib.contextmanager
def stopped(child: int) -> Iterator[None]:
    os.kill(child, signal.SIGSTOP)
    os.waitpid(child, os.WUNTRACED)
    try:
        yield
    finally:
        os.kill(child, signal.SIGCONT)


def multi(parts: list[bytes]) -> bytes:
    """`parts` are results of `request`."""
    bodies = (part[8:12] + struct.pack(">?i", False, -1) + part[12:] for part in parts)
    return text(struct.pack(">ii", 1, MULTI) + b"".join(bodies) + struct.pack(">i?i", -1, True, -1))


def is_refusal(reply: bytes) -> bool:
    """A failed multi has no error in its header, but its first result has the type -1."""
    return reply[12:16] != bytes(4) or reply[16:21] == struct.pack(">i?", -1, False)


def write(clients: list[Client], outstanding: int, requests: list[bytes], pid: int | None = None) -> None:
    """The process `pid` is stopped while a round is sent, so that its batches do not depend on the scheduler."""
    unsent = iter(requests)
    for _ in range(len(requests) // (len(clients) * outstanding)):
        with stopped(pid) if pid else contextlib.nullcontext():
            for client in clients:
                client.socket.sendall(b"".join(next(unsent) for _ in range(outstanding)))
        if any(is_refusal(client.receive()) for client in clients for _ in range(outstanding)):
            fail("a request was refused")


def refuse_get_auxv() -> None:
    """Makes prctl(PR_GET_AUXV) fail, as old kernels do. Its answer names the vDSO, which valgrind has unmapped."""
    load, equals, end = 0x20, 0x15, 0x06
    prctl = {"x86_64": 157, "aarch64": 167}[platform.machine()]
    rules = [(load, 0, 0, 0), (equals, 0, 3, prctl), (load, 0, 0, 16), (equals, 0, 1, PR_GET_AUXV),
             (end, 0, 0, SECCOMP_ERRNO | errno.EINVAL), (end, 0, 0, SECCOMP_ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    libc, program = ctypes.CDLL(None), struct.pack("HP", len(rules), ctypes.addressof(code))
    if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(PR_SET_SECCOMP, SECCOMP_FILTER, program, 0, 0):
        fail("the kernel refuses a seccomp filter")


class Counted(Server):
    tuning = ("snapCount=10000000", "minSessionTimeout=600000", "maxSessionTimeout=600000", "ringkeeper.runtime=epoll",
              "ringkeeper.flushEngine=thread")
    callgrind_options: tuple[str, ...] = ()

    def command(self) -> list[str]:
        refuse_get_auxv()
        options = ["--tool=callgrind", "--fair-sched=yes", "--separate-threads=yes", "--dump-instr=yes",
                   "--compress-pos=no", "--compress-strings=no", f"--callgrind-out-file={self.directory}/dump"]
        return ["env", f"GLIBC_TUNABLES={TUNABLES}", "valgrind", *options, *self.callgrind_options, *super().command(),
                MAIN_CLASS, self.config]

    def zero(self) -> None:
        for dump in self.directory.glob("dump.*"):
            dump.unlink()
        run("callgrind_control", "--zero", self.process.pid)

    def dumps(self) -> list[Path]:
        """The counts since `zero`, in a file for each thread."""
        run("callgrind_control", "--dump", self.process.pid)
        return list(self.directory.glob("dump.*"))
