"""Checks that a lock never has two holders while servers are partitioned. locks.sh describes and runs this.

Each server has one contender for each lock. A contender is a program: `PROGRAM ADDRESS SESSION_TIMEOUT_MS`. It prints
`holds` or `stops` with the nanoseconds of CLOCK_MONOTONIC, and exits at the end of its input.
"""

import argparse
import contextlib
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from lost import EXIT_CODE
from partitions import ensemble
from servers import leader_of, wait

SESSION_TIMEOUT_MS = 4000
CONTENDERS = {
    "Curator's LeaderLatch": ["java", "-Xmx64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Latch"],
    "kazoo's Lock": [sys.executable, str(Path(__file__).with_name("locks") / "lock.py")],
}


class Lock:
    """The contenders of one lock, and the times at which they held it."""

    def __init__(self, name, members, stack):
        self.name = name
        self.partitions = 0
        # [server, from, until], in seconds. `until` is None while the contender holds the lock.
        self.terms = []
        for member in members:
            command = [*CONTENDERS[name], member.address(), str(SESSION_TIMEOUT_MS)]
            errors = stack.enter_context((member.directory / "contenders").open("a"))
            pipe = subprocess.PIPE
            process = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True))
            threading.Thread(target=self._record, args=(member, process.stdout), daemon=True).start()
            stack.callback(process.wait)
            stack.callback(process.kill)

    def _record(self, member, lines):
        term = None
        for line in lines:
            event, ns = line.split()
            if event == "holds":
                term = [member, int(ns) / 1e9, None]
                self.terms.append(term)
            else:
                term[2] = int(ns) / 1e9

    def holders(self):
        return [member for member, _, until in list(self.terms) if until is None]

    def wait_for_holder(self, among):
        return wait(f"a holder of {self.name}", lambda: next((it for it in self.holders() if it in among), None))

    def pauses(self):
        """The seconds without a holder before each new one. An overlap is negative."""
        now = time.monotonic()
        terms = sorted((since, until or now, member.number) for member, since, until in list(self.terms))
        return [
            since - max(until for _, until, other in terms[:index] if other != number)
            for index, (since, _, number) in enumerate(terms)
            if any(other != number for _, _, other in terms[:index])
        ]


def partition(members, locks, choices):
    """Separates the server of a holder from the majority, until the lock has moved. Its clients still reach it."""
    network, leader = members[0].network, leader_of(members)
    victim = min(locks, key=lambda lock: lock.partitions).wait_for_holder(members)
    others = [member for member in members if member is not victim]
    minority = [victim, *choices.sample(others, choices.randint(0, (len(members) - 3) // 2))]
    majority = [member for member in members if member not in minority]
    # The phase of the clients' pings.
    time.sleep(choices.uniform(0, SESSION_TIMEOUT_MS / 3000))
    moving = [lock for lock in locks if set(lock.holders()) & set(minority)]
    inside, outside = [it.number for it in minority], [it.number for it in majority]
    direction = choices.choice(["both ways", "incoming", "outgoing"])
    if direction != "incoming":
        network.cut(inside, outside)
    if direction != "outgoing":
        network.cut(outside, inside)
    print(f"servers {inside} {'with' if leader in minority else 'without'} the leader, {direction}", flush=True)
    for lock in moving:
        lock.wait_for_holder(majority)
        wait("the old holder to stop", lambda lock=lock: not set(lock.holders()) & set(minority))
        lock.partitions += 1
    network.heal()


def main():
    parser = argparse.ArgumentParser(prog="locks.sh")
    parser.add_argument("--kinds", default="ringkeeper ringkeeper ringkeeper")
    parser.add_argument("--partitions", type=int, default=6)
    options = parser.parse_args()
    kinds = [os.environ["RINGKEEPER"] if kind == "ringkeeper" else kind for kind in options.kinds.split()]
    choices = random.Random(os.environ.get("RINGKEEPER_TEST_SEED"))
    root = Path(tempfile.mkdtemp(prefix="locks.", dir=f"{os.environ['PEERS_DIR']}/tmp"))
    print(f"the logs are in {root}")
    with ensemble(root, kinds) as members, contextlib.ExitStack() as stack:
        locks = [Lock(name, members, stack) for name in CONTENDERS]
        while min(lock.partitions for lock in locks) < options.partitions:
            partition(members, locks, choices)
        pauses = {lock: lock.pauses() for lock in locks}
    for lock, seconds in pauses.items():
        overlaps = sum(pause < 0 for pause in seconds)
        print(f"{lock.name}: {lock.partitions} partitions, {overlaps} overlaps, shortest pause {min(seconds):.2f} s")
    if any(min(seconds) < 0 for seconds in pauses.values()):
        return EXIT_CODE
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
