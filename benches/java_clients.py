"""The loads of real Java clients. benches/drivers has their code."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness import ROOT, Server, fail, run

LOADS = {
    "bookkeeper": "BookKeeper: create, close and delete a ledger, 256 at a time",
    "pulsar": "Pulsar's store: create, update and delete a key, 1,000 at a time",
    "pipeline": "Java client: set 100 B, 10,000 in flight",
    "single": "Java client: set 100 B, one at a time",
    "curator": "Curator's lock, 8 clients",
}
JARS = Path(os.environ.get("PEERS_DIR", ROOT / "target/peers")) / "users/drivers"
# Before each round, because the sessions are new, and the servers were idle.
LEAD_S = 0.3


class Driver:
    """The JVM with the clients: see Driver.java."""

    def __init__(self, place: Path) -> None:
        if not (JARS / "classpath").is_file():
            fail("the clients are missing: run tests/harness/install.sh drivers")
        jars = [str(JARS / jar) for jar in (JARS / "classpath").read_text().strip().split(":")]
        class_path = ":".join([str(place), *jars])
        run("javac", "-proc:none", "-d", place, "-cp", class_path, *(ROOT / "benches/drivers").glob("*.java"))
        options = ["-Xmx1g", "-XX:+UseParallelGC", "-Dslf4j.provider=org.slf4j.simple.SimpleServiceProvider"]
        options += ["-Dslf4j.internal.verbosity=warn", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        command = ["java", *options, "-cp", class_path, "Driver"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, command: str) -> str:
        print(command, file=self.process.stdin, flush=True)
        reply = self.process.stdout.readline() if self.process.stdout else ""
        if not reply:
            fail(f"the clients have failed in `{command}`")
        return reply

    @contextlib.contextmanager
    def sessions(self, load: str, server: Server) -> Iterator[None]:
        self.ask(f"open {load} {server.address()}")
        self.ask(f"run {LEAD_S}")
        yield
        self.ask("close")

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
