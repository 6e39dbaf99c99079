"""Apache's Java clients, all in one JVM (Clients.java)."""

import contextlib
import itertools
import json
import queue
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from counts import Client

# The clients that begin at each server, with their timeouts in seconds:
#
#   holder    is idle, and holds a lock while it is connected
#   raised    the same, with a session that was opened with 4 s and continued with this timeout
#   late      is idle, and pings after two thirds of its timeout instead of one third
#   mover     is idle, and loses its connection when the fault has begun
#   writer    creates ten znodes a second, one at a time. It repeats a failed write, with a new session if necessary
#   watcher   has a persistent recursive watch for those znodes
#   rival     takes each lock that becomes free
ROLES = {
    "holder": (4, 10, 30),
    "raised": (30,),
    "late": (6, 12),
    "mover": (6, 10),
    "writer": (6, 30),
    "watcher": (4, 30),
    "rival": (30,),
}
# Longer than the waits of one command in Run.java usually are together.
REPLY_TIMEOUT_S = 200


def population(servers: int) -> list[Client]:
    return [Client(role, timeout, home) for home in range(servers) for role in ROLES for timeout in ROLES[role]]


class Jvm:
    """CLASSPATH must have the compiled classes and Apache's jars."""

    def __init__(self, log: Path) -> None:
        # With a small young generation, a collection is too short to spoil an attempt.
        flags = ["-Xmx512m", "-Xmn16m", "-Xss256k", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
        flags += ["-Dzookeeper.sasl.client=false", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        with log.open("w") as errors:
            pipe = subprocess.PIPE
            command = ["setsid", "java", *flags, "Clients"]
            self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors)
        self.replies: dict[str, queue.SimpleQueue] = {}
        self.numbers = itertools.count()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        for line in self.process.stdout:
            reply = json.loads(line)
            self.replies[reply["run"]].put(reply)

    @contextlib.contextmanager
    def run(self, addresses: list[str], seed: int) -> Iterator[str]:
        """Connects a population to these servers. Yields the name of the run, for `call`."""
        name = f"run{next(self.numbers)}"
        self.replies[name] = queue.SimpleQueue()
        clients = [{"name": client.name, **client._asdict()} for client in population(len(addresses))]
        try:
            self.call(name, "open", servers=addresses, seed=seed, clients=clients)
            yield name
        finally:
            self.call(name, "close")

    def call(self, run: str, command: str, **arguments: object) -> dict[str, Any]:
        self.process.stdin.write(json.dumps({"run": run, "command": command, **arguments}).encode() + b"\n")
        self.process.stdin.flush()
        reply = self.replies[run].get(timeout=REPLY_TIMEOUT_S)
        assert "error" not in reply, reply["error"]
        return reply["result"]
