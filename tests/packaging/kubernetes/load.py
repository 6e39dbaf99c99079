"""Clients that write all the time, and count what they lose."""

import logging
import threading
import time

from kazoo.client import KazooClient
from kazoo.exceptions import (
    ConnectionClosedError,
    ConnectionLoss,
    NoNodeError,
    OperationTimeoutError,
    SessionExpiredError,
)

# Errors after which a write may or may not have happened.
UNCERTAIN = (ConnectionLoss, ConnectionClosedError, OperationTimeoutError, SessionExpiredError)
# The lost connections are part of the test.
logging.getLogger("kazoo").setLevel(logging.CRITICAL)

# Seconds that the ensemble has to expire a session.
SESSION = 10.0


class Writer(threading.Thread):
    """Numbers its writes. Each must build on all acknowledged ones before it, and its ephemeral znode must stay."""

    def __init__(self, name: str, hosts: str) -> None:
        super().__init__(name=name, daemon=True)
        self.hosts = hosts
        self.client = KazooClient(hosts, timeout=SESSION)
        self.ended = threading.Event()
        self.acknowledged = 0
        self.sessions: set[int] = set()
        self.longest_gap = 0.0
        self.lost: list[str] = []

    def begin(self) -> None:
        self.client.start(60)
        self.client.ensure_path(f"/load/{self.name}")
        self.client.create(f"/load/{self.name}/lock", ephemeral=True)
        self.start()

    def run(self) -> None:
        path = f"/load/{self.name}"
        last, number, version = time.monotonic(), self.acknowledged, 0
        while not self.ended.is_set():
            number += 1
            try:
                stat = self.client.set(path, b"%d" % number)
            except UNCERTAIN:
                time.sleep(0.02)
                continue
            if stat.version <= version:
                self.lost.append(f"{self.name}: version {version} was acknowledged, and then {stat.version}")
            self.acknowledged, version = number, stat.version
            if self.client.client_id:
                self.sessions.add(self.client.client_id[0])
            now = time.monotonic()
            self.longest_gap = max(self.longest_gap, now - last)
            last = now
            time.sleep(0.01)

    def end(self) -> list[str]:
        """What was lost."""
        self.ended.set()
        self.join()
        lost = self.lost
        found = int(self.client.get(f"/load/{self.name}")[0])
        if found < self.acknowledged:
            lost.append(f"{self.name}: write {self.acknowledged} was acknowledged, and the tree has {found}")
        try:
            owner = self.client.get(f"/load/{self.name}/lock")[1].ephemeralOwner
        except NoNodeError:
            owner = None
        if len(self.sessions) != 1 or owner not in self.sessions:
            lost.append(f"{self.name}: the session was lost")
        self.client.stop()
        self.client.close()
        return lost


class Load:
    """Writers that run during a change of the ensemble."""

    def __init__(self, what: str, hosts: str, count: int = 3) -> None:
        self.what = what
        self.writers = [Writer(f"{what.replace(' ', '-')}-{number}", hosts) for number in range(count)]

    def __enter__(self) -> "Load":
        self.began = time.monotonic()
        for writer in self.writers:
            writer.begin()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            return
        seconds = time.monotonic() - self.began
        # The last change has ended when all can write again.
        reached = [writer.acknowledged for writer in self.writers]
        deadline = time.monotonic() + 30
        while any(writer.acknowledged <= before for writer, before in zip(self.writers, reached, strict=True)):
            assert time.monotonic() < deadline, f"{self.what}: clients cannot write any more"
            time.sleep(0.1)
        writes = sum(writer.acknowledged for writer in self.writers)
        gap = max(writer.longest_gap for writer in self.writers)
        self.lost = [line for writer in self.writers for line in writer.end()]
        print(
            f"{self.what}: {seconds:.0f} s, {writes} writes, longest gap {gap:.1f} s, lost {len(self.lost)}", flush=True
        )
