"""Runs a schedule on one side of the comparison, and counts."""

import contextlib
import random
import time
from pathlib import Path

import counts
import faults
import writes
from clients import Jvm, population
from kazoo.exceptions import KazooException
from kazoo.handlers.threading import KazooTimeoutError
from rig import SNAP_LINE, Rig, logs_since
from schedules import KINDS, Schedule, Shape
from servers import leader_of
from verdict import Unprepared

# The fault begins within this range after the clients, at any phase of a tick.
WARM_UP_S = (1, 3)
# A kill comes so much later. Watchers with short timeouts then have events that are too old to come twice.
HISTORY_S = 7
# Sessions expire at ticks, so the effects of a fault may come more than a tick after it.
AFTERMATH_S = 3


class Side:
    """Keeps its ensemble for the next schedule, if it can."""

    def __init__(self, root: Path, jvm: Jvm) -> None:
        self.root, self.jvm = root, jvm
        self.rig: Rig | None = None
        # What the servers logged during the last schedule, by file name.
        self.logs: dict[str, str] = {}

    def run(self, schedule: Schedule, shape: Shape) -> counts.Counts | str:
        rig = self._rig_for(schedule, shape)
        log_ends, members, scene = rig.log_ends(), rig.members, None
        try:
            rig.prepare()
            members = rig.ranked()
            with contextlib.ExitStack() as cleanup:
                run = cleanup.enter_context(self.jvm.run([member.address() for member in members], schedule.seed))
                scene = faults.Scene(schedule, members, lambda command: self.jvm.call(run, command), cleanup)
                result = self._observe(scene, run)
        except (AssertionError, EOFError, OSError, KazooException, KazooTimeoutError) as error:
            result = repr(error) if scene and scene.began else Unprepared(repr(error))
        if crashed := [str(member) for member in log_ends if member.has_crashed]:
            result = f"crashed: {', '.join(crashed)}"
        logs = logs_since(log_ends)
        self.logs = {f"rank{rank}-id{member.number}": logs[member] for rank, member in enumerate(members)}
        if isinstance(result, str) or not rig.is_reusable:
            self.close()
        return result

    def close(self) -> None:
        if self.rig:
            self.rig.remove()
            self.rig = None

    def _rig_for(self, schedule: Schedule, shape: Shape) -> Rig:
        # Apache's servers ignore these settings, so they need no restart for them.
        settings = faults.SETTINGS.get(KINDS[schedule.kind].fault, ())
        if not self.rig or self.rig.shape != shape:
            self.close()
            self.rig = Rig(self.root, shape, settings)
        return self.rig

    def _observe(self, scene: faults.Scene, run: str) -> counts.Counts:
        epoch, log_ends = self.rig.epoch(), self.rig.log_ends()
        history_s = HISTORY_S if KINDS[scene.schedule.kind].fault == "kill" else 0
        time.sleep(history_s + random.Random(scene.schedule.seed).uniform(*WARM_UP_S))
        faults.inject(scene)
        faults.sleep_until(max(scene.began + scene.schedule.silence_s, time.monotonic()) + AFTERMATH_S)
        leader_of(scene.members)
        report = self.jvm.call(run, "finish")
        result = counts.from_report(population(len(scene.members)), report, scene.began)
        result.bad_writes = writes.violations(scene.members, run, report)
        result.elections = self.rig.epoch() - epoch
        result.snaps = sum(log.count(SNAP_LINE) for log in logs_since(log_ends).values())
        result.stall_s = max(result.stall_s, scene.late_s)
        if scene.schedule.kind == "slow-disks":
            assert result.outage_s > min(scene.schedule.length_s, 2) / 2, "slow_flush.c has not delayed the flushes"
        return result
