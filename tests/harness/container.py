"""Runs a program without io_uring: a seccomp filter refuses it, as Docker and Kubernetes do by default.

    container.py [--rhel-8] PROGRAM [ARGUMENT...]

With --rhel-8, io_uring and all other system calls since Linux 5.1 do not exist, as in Linux 4.18.
"""

import ctypes
import errno
import os
import struct
import sys

# The numbers of these system calls are the same on every architecture.
IO_URING = {"setup": 425, "enter": 426, "register": 427}
SINCE_LINUX_5_1 = range(424, 512)

PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS = 22, 38
SECCOMP_MODE_FILTER = 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, FAIL = 0x7FFF0000, 0x00050000


def refuse(calls, error=errno.EPERM):
    """Makes these system calls fail, in this process and in all programs that it runs."""
    # A step consists of an operation, the number of steps to skip if it is true, the same if it is false, and a value.
    steps = [(LOAD, 0, 0, 0)]
    steps += [(JUMP_IF_EQUAL, len(calls) - number, 0, call) for number, call in enumerate(calls)]
    steps += [(RETURN, 0, 0, ALLOW), (RETURN, 0, 0, FAIL | error)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HxxxxxxP", len(steps), ctypes.addressof(program)), program
    libc = ctypes.CDLL(None, use_errno=True)
    for call in ((PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), (PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program[0], 0, 0)):
        if libc.prctl(*call):
            sys.exit(f"container.py: prctl: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    if sys.argv[1] == "--rhel-8":
        del sys.argv[1]
        refuse(SINCE_LINUX_5_1, errno.ENOSYS)
    else:
        refuse(list(IO_URING.values()))
    os.execvp(sys.argv[1], sys.argv[1:])
