"""Injects the faults of schedules.py. Each function prepares its fault, calls `begin`, and returns when it is over."""

import contextlib
import dataclasses
import signal
import time
from collections.abc import Callable, Iterator

from crowd import Crowd
from kazoo.client import KazooClient
from partitions import Impairment, Network
from rig import RigMember
from schedules import KINDS, Schedule
from servers import TIMEOUT_S, leader_of

LOSS = 0.2
DELAY_S = 0.3
# During `narrow`, writes arrive twice as fast as the link carries them.
NARROW_BYTES_PER_S = 250_000
BULK_INTERVAL_S = 0.1
# More than ringkeeper keeps for watch replay.
CHANGES_BEFORE_RECONNECT = 33_000
CHANGES_PER_MULTI = 500
# More than Apache keeps for a DIFF.
WRITES_BEFORE_SNAP = 600
# The configuration that a fault needs. Without its cache, ringkeeper sends a SNAP as soon as Apache does.
SETTINGS = {"snap_and_isolate": ("ringkeeper.committedLogBytes=0",)}


@dataclasses.dataclass
class Scene:
    """One run of a schedule. `members` are in the order of their ranks."""

    schedule: Schedule
    members: list[RigMember]
    # Sends a command to the clients.
    tell: Callable[[str], object]
    # Releases what the fault needed, after the clients have reported.
    cleanup: contextlib.ExitStack
    began: float | None = None
    # By how much the begin or the end of the fault missed its time.
    late_s: float = 0

    @property
    def network(self) -> Network:
        return self.members[0].network

    @property
    def victims(self) -> list[RigMember]:
        return [member for rank, member in enumerate(self.members) if rank in KINDS[self.schedule.kind].victims]

    @property
    def others(self) -> list[RigMember]:
        return [member for member in self.members if member not in self.victims]

    def begin(self) -> None:
        self.tell("begin")
        self.began = time.monotonic()

    def hold(self, step: Callable[[], object] | None = None) -> None:
        """Breaks the movers' connections, and waits for the end of the fault. Meanwhile it repeats `step`."""
        end = self.began + self.schedule.length_s
        self.late_s = time.monotonic() - self.began
        self.tell("move")
        due = time.monotonic()
        while step and due < end:
            step()
            due += BULK_INTERVAL_S
            sleep_until(min(due, end))
        sleep_until(end)
        self.late_s = max(self.late_s, time.monotonic() - end)

    def client(self) -> KazooClient:
        """A client of the leader, which counts nothing. It may write to /bulk."""
        client = self.members[0].client(timeout=40)
        self.cleanup.callback(client.close)
        self.cleanup.callback(client.stop)
        client.ensure_path("/bulk")
        return client


def inject(scene: Scene) -> None:
    FAULTS[KINDS[scene.schedule.kind].fault](scene)


def sleep_until(moment: float) -> None:
    time.sleep(max(moment - time.monotonic(), 0))


def numbers(members: list[RigMember]) -> list[int]:
    return [member.number for member in members]


def pause(scene: Scene) -> None:
    scene.begin()
    for member in scene.victims:
        member.send(signal.SIGSTOP)
    scene.hold()
    for member in scene.victims:
        member.send(signal.SIGCONT)


def cut(scene: Scene, *links: tuple[list[RigMember], list[RigMember]]) -> None:
    scene.begin()
    for sources, targets in links:
        scene.network.cut(numbers(sources), numbers(targets))
    scene.hold()
    with punctual(scene):
        scene.network.heal()


@contextlib.contextmanager
def punctual(scene: Scene) -> Iterator[None]:
    """For the step that ends a fault. Its duration makes the fault longer."""
    since = time.monotonic()
    yield
    scene.late_s = max(scene.late_s, time.monotonic() - since)


def isolate(scene: Scene) -> None:
    cut(scene, (scene.victims, scene.others), (scene.others, scene.victims))


def deafen(scene: Scene) -> None:
    cut(scene, (scene.others, scene.victims))


def mute(scene: Scene) -> None:
    cut(scene, (scene.victims, scene.others))


def blackout(scene: Scene) -> None:
    cut(scene, (scene.members, scene.members))


def impair(scene: Scene, impairment: Impairment, step: Callable[[], object] | None = None) -> None:
    scene.begin()
    with scene.network.impaired(numbers(scene.members), numbers(scene.victims), impairment):
        scene.hold(step)


def lose_packets(scene: Scene) -> None:
    impair(scene, Impairment(loss=LOSS, seed=scene.schedule.seed))


def delay_packets(scene: Scene) -> None:
    impair(scene, Impairment(delay_s=DELAY_S))


def narrow(scene: Scene) -> None:
    client, data = scene.client(), bytes(int(2 * NARROW_BYTES_PER_S * BULK_INTERVAL_S))
    impair(scene, Impairment(bytes_per_s=NARROW_BYTES_PER_S), lambda: client.set_async("/bulk", data))


def slow_flushes(scene: Scene) -> None:
    scene.begin()
    for member in scene.victims:
        member.slow_file.touch()
    scene.hold()
    for member in scene.victims:
        member.slow_file.unlink()


def kill(scene: Scene) -> None:
    scene.begin()
    # Otherwise a race decides whether their disconnects count.
    scene.tell("move")
    for member in scene.victims:
        member.stop()
    scene.hold()
    for member in scene.victims:
        member.restart()


def restart_in_turn(scene: Scene) -> None:
    """The leader comes last. Together, the servers are stopped for the length of the fault."""
    scene.begin()
    for member in reversed(scene.members):
        member.stop(signal.SIGTERM)
        time.sleep(scene.schedule.length_s / len(scene.members))
        member.restart()
        leader_of(scene.members)


def reconnect_crowd(scene: Scene) -> None:
    """A crowd has been idle during many changes. It is away for half the length, which its sessions survive."""
    client, crowd = scene.client(), Crowd(scene.victims[0])
    scene.cleanup.callback(crowd.close)
    for _ in range(CHANGES_BEFORE_RECONNECT // CHANGES_PER_MULTI):
        multi = client.transaction()
        for _ in range(CHANGES_PER_MULTI):
            multi.set_data("/bulk", b"")
        multi.commit()
    scene.begin()
    crowd.disconnect()
    time.sleep(scene.schedule.length_s / 2)
    crowd.reconnect()


def snap_and_isolate(scene: Scene) -> None:
    """First each follower gets a new disk, so that the next leader has its sessions from a SNAP."""
    client = scene.client()
    for reply in [client.set_async("/bulk", b"") for _ in range(WRITES_BEFORE_SNAP)]:
        reply.get(timeout=TIMEOUT_S)
    for member in scene.others:
        member.erase()
        member.restart()
        assert leader_of(scene.members) is scene.members[0], "the leader has changed"
    scene.tell("return")
    isolate(scene)


FAULTS = {
    fault.__name__: fault
    for fault in (
        *(pause, isolate, deafen, mute, blackout, lose_packets, delay_packets, narrow, slow_flushes),
        *(kill, restart_in_turn, reconnect_crowd, snap_and_isolate),
    )
}
