"""The large, deep tree of `ringkeeper-latency --op parts`: built once, and copied to the servers of a benchmark."""

import os
import shutil
import signal
import time
from pathlib import Path
from typing import NamedTuple

from harness import BINARIES, Server, Untuned, wait
from loads import report, target_of

# For a start, a snapshot or a catch-up.
LONG_S = 600
# A heavy load would otherwise fill the disk with snapshots.
PURGE = ("autopurge.purgeInterval=10s",)


class Roomy(Untuned):
    heap = "4g"


class DeepTree(NamedTuple):
    snapshot: Path
    root: str
    size: int

    def load(self, op: str = "parts") -> tuple[object, ...]:
        """The options for multis, or for random sets."""
        return "--op", op, "--reuse", self.root, "--size", self.size

    def install(self, server: Server) -> Server:
        (server.data / "version-2").mkdir(parents=True)
        try:
            os.link(self.snapshot, server.data / "version-2" / self.snapshot.name)
        except OSError:
            shutil.copy(self.snapshot, server.data / "version-2")
            os.sync()
        return server


def deep_tree(keys: int, size: int = 50) -> DeepTree:
    """It stays in target/deep-trees for later runs."""
    kept = BINARIES.parent / "deep-trees" / f"{keys}x{size}"
    if not (kept / "root").exists():
        shutil.rmtree(kept, ignore_errors=True)
        with Untuned(kept / "server").start(BINARIES / "ringkeeper", PURGE) as server:
            made = report(target_of([server]), "--op", "parts", "--keys", keys, "--size", size, "--count", 1, "--keep")
            stop_cleanly(server)
        shutil.move(snapshots(server)[-1], kept)
        shutil.rmtree(server.directory)
        (kept / "root").write_text(made["kept"])
    return DeepTree(next(kept.glob("snapshot.*")), (kept / "root").read_text(), size)


def snapshots(server: Server) -> list[Path]:
    """The oldest first."""
    return sorted(server.data.glob("version-2/snapshot.*"), key=lambda path: int(path.suffix[1:], 16))


def stop_cleanly(server: Server) -> None:
    server.process.send_signal(signal.SIGTERM)
    server.process.wait(LONG_S)
    server.stop()


def timed_start(server: Server, kind: object, lines: object = ()) -> float:
    """The seconds until it serves, with none of its files in the page cache."""
    for path in filter(Path.is_file, server.data.glob("version-2/*")):
        with path.open() as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    began = time.monotonic()
    wait(f"{server} to serve", server.start(kind, lines).mode, LONG_S)
    return time.monotonic() - began
