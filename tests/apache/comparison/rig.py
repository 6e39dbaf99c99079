"""An ensemble in a network of its own, which runs one schedule after the other."""

import functools
import itertools
import os
import shutil
import signal
import subprocess
from pathlib import Path

from partitions import Member, Network
from schedules import APACHE, Shape
from servers import Ensemble, leader_of, wait
from wire import CREATE, MULTI, SYNC, Client, create, multi, text

# Apache and ringkeeper log this when they get a SNAP.
SNAP_LINE = "Getting a snapshot from leader"
# So many elections are forced at most, until the wanted server leads.
ELECTIONS_MAX = 6
ZNODES_PER_MULTI, ZNODE_BYTES = 1000, 100
KEYS = itertools.count(1)


class RigMember(Member):
    """A server whose flushes are slow while the file `slow_file` exists."""

    crashed_earlier = False

    @property
    def has_crashed(self) -> bool:
        """Whether ringkeeper has ever ended by itself, even if a fault has started it again since."""
        has_ended = self.process is not None and self.process.poll() is not None
        return self.crashed_earlier or (has_ended and self.kind != APACHE)

    @property
    def slow_file(self) -> Path:
        return self.directory / "slow"

    def settings(self, kind: str) -> tuple[list[str], list[str]]:
        flags = ["-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xss256k"]
        flags += ["-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper.server.quorum.Learner=info"]
        # slow_flush.c cannot delay io_uring. Apache's backlog of 50 would drop connections of a crowd.
        return ["ringkeeper.flushEngine=thread", "clientPortListenBacklog=1024"], flags

    def spawn(self, command: list) -> None:
        library = os.environ["SLOW_FLUSH_LIBRARY"]
        # Linux shares the CPU between sessions first, so a starting JVM then delays the other servers less.
        super().spawn(["setsid", "env", f"LD_PRELOAD={library}", f"SLOW_FLUSH_FILE={self.slow_file}", *command])

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.crashed_earlier = self.has_crashed
        super().stop(how)

    def step_down(self) -> None:
        """Resets the followers' links until this leader notices. After a restart, its JVM would be slow."""
        links = ["--tcp", "state", "established", f"sport = :{self.quorum_port}"]

        def has_stepped_down() -> bool:
            subprocess.run(["ss", "--net", self.namespace, "--kill", *links], check=True, capture_output=True)
            return self.srvr("Mode") != "leader"

        wait(f"{self} to step down", has_stepped_down)

    def erase(self) -> None:
        self.stop()
        shutil.rmtree(self.data)


class LargeMember(RigMember):
    heap = "1500m"


class Rig:
    def __init__(self, root: Path, shape: Shape, settings: tuple[str, ...]) -> None:
        self.shape, self.is_prepared = shape, False
        self.network = Network(len(shape.kinds), next(KEYS))
        self.root = root / self.network.bridge
        self.network.create()
        of = functools.partial(LargeMember if shape.znodes else RigMember, network=self.network)
        self.members: list[RigMember] = Ensemble(self.root, shape.kinds, of, shape.observers, settings).servers

    @property
    def is_reusable(self) -> bool:
        """A JVM is expensive to start. ringkeeper is not, and its failure detector remembers earlier faults."""
        return APACHE in self.shape.kinds

    def prepare(self) -> None:
        """Makes the starting state of the shape. Stopped servers leave `members`."""
        if self.is_prepared:
            return
        self.is_prepared = True
        leader, *followers = self.ranked()
        if self.shape.znodes:
            fill(leader, self.shape.znodes)
            for follower in followers:
                client = Client(follower.address())
                client.do(SYNC, text("/"))
                client.close()
        for follower in followers[: self.shape.down]:
            follower.stop()
            self.members.remove(follower)

    def ranked(self) -> list[RigMember]:
        """Waits until all serve. Returns the leader, the followers and the observers, in this order."""
        for _ in range(ELECTIONS_MAX):
            leader = leader_of(self.members)
            if not self.shape.is_mixed or leader is self.members[-1]:
                return [leader, *(member for member in self.members if member is not leader)]
            leader.step_down()
        raise AssertionError(f"{self.members[-1]} does not become the leader")

    def epoch(self) -> int:
        return int(leader_of(self.members).srvr("Zxid"), 16) >> 32

    def log_ends(self) -> dict[RigMember, int]:
        return {member: member.log.stat().st_size for member in self.members}

    def remove(self) -> None:
        for member in self.members:
            member.stop()
        self.network.remove()
        shutil.rmtree(self.root)


def fill(server: RigMember, znodes: int) -> None:
    client = Client(server.address())
    for parent in range(znodes // ZNODES_PER_MULTI):
        paths = [f"/large-{parent}", *(f"/large-{parent}/{child}" for child in range(1, ZNODES_PER_MULTI))]
        client.do(MULTI, multi(*((CREATE, create(path, "x" * ZNODE_BYTES)) for path in paths)))
    client.close()
    assert int(server.srvr("Node count")) >= znodes, "the tree is too small"


def logs_since(ends: dict[RigMember, int]) -> dict[RigMember, str]:
    return {member: member.log.read_bytes()[end:].decode(errors="replace") for member, end in ends.items()}
