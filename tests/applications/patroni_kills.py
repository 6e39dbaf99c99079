"""Measures how long PostgreSQL takes no writes when leaders are killed. patroni_kills.sh describes and runs this.

Patroni manages two PostgreSQL servers. The primary keeps its role only as long as Patroni can renew a znode. Otherwise
Patroni demotes it, and nobody can write until there is a primary again.
"""

import argparse
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import psycopg2
from clickhouse_server import start_three
from servers import Ensemble, free_port, wait

PEERS = Path(os.environ["PEERS_DIR"])
PROGRAMS = next(PEERS.glob("postgresql/usr/lib/postgresql/*/bin"))
# The shortest times that Patroni allows: it renews the znode every second, and gives up after three.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
# Pause between two rows, and time to write after each kill. Patroni must have given up by then, if it does.
PAUSE_S, CALM_S = 0.02, 8.0


class Node:
    """A Patroni with its PostgreSQL server."""

    def __init__(self, root: str, number: int, ensemble: Ensemble) -> None:
        self.port, self.rest_port = free_port(), free_port()
        self.directory = Path(root, f"patroni-{number}")
        self.directory.mkdir()
        user = {"username": "postgres", "password": "secret"}
        config = {
            "scope": "fruit",
            "name": f"node-{number}",
            "restapi": {"listen": f"127.0.0.1:{self.rest_port}", "connect_address": f"127.0.0.1:{self.rest_port}"},
            "zookeeper": {"hosts": ensemble.addresses().split(",")},
            "bootstrap": {"dcs": TIMES, "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}]},
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": str(self.directory / "data"),
                "bin_dir": str(PROGRAMS),
                "pgpass": str(self.directory / "pgpass"),
                "authentication": {"superuser": user, "replication": user},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            },
        }
        # JSON is YAML.
        (self.directory / "patroni.yml").write_text(json.dumps(config))
        # PostgreSQL refuses to run as root, so root gets another name.
        renamed = ["unshare", "--user", "--map-user=nobody", "--map-group=nogroup"] if os.geteuid() == 0 else []
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(
                [*renamed, PEERS / "patroni/bin/python", "-m", "patroni", "patroni.yml"],
                cwd=self.directory, stdout=log, stderr=subprocess.STDOUT,
            )

    def state(self) -> dict[str, object]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.rest_port}/patroni", timeout=5) as answer:
                return json.load(answer)
        except (OSError, ValueError):
            return {}

    def plays(self, role: str) -> bool:
        state = self.state()
        return state.get("role") == role and state.get("state") in ("running", "streaming")

    def end(self) -> None:
        """Patroni stops PostgreSQL first."""
        self.process.terminate()
        self.process.wait(60)


class Writer(threading.Thread):
    """Writes one row after the other to whichever server is the primary."""

    def __init__(self, nodes: list[Node]) -> None:
        super().__init__(daemon=True)
        hosts, ports = ",".join("127.0.0.1" for _ in nodes), ",".join(str(node.port) for node in nodes)
        self.address = f"host={hosts} port={ports} user=postgres dbname=postgres connect_timeout=2"
        self.written: list[float] = []
        self.is_over = False

    def connect(self) -> "psycopg2.extensions.connection":
        connection = psycopg2.connect(f"{self.address} target_session_attrs=read-write")
        connection.autocommit = True
        return connection

    def run(self) -> None:
        connection = None
        while not self.is_over:
            try:
                connection = connection or self.connect()
                connection.cursor().execute("insert into rows default values")
                self.written.append(time.monotonic())
            except psycopg2.Error:
                connection = None
            time.sleep(PAUSE_S)

    def longest_gap(self, since: float) -> float:
        times = [at for at in self.written if at > since]
        return max(after - before for before, after in itertools.pairwise(times))


def timeline(writer: Writer) -> int:
    """Each promotion begins another one."""
    cursor = writer.connect().cursor()
    cursor.execute("select timeline_id from pg_control_checkpoint()")
    return cursor.fetchone()[0]


def measure(root: str, kind: str, kills: int) -> tuple[list[float], int]:
    """The longest time without writes after each kill, and how often a primary was promoted."""
    with Ensemble(root, []) as ensemble:
        start_three(root, kind, ensemble)
        nodes: list[Node] = []
        try:
            for number, role in ((1, "primary"), (2, "replica")):
                node = Node(root, number, ensemble)
                nodes.append(node)
                wait(f"the {role}", lambda node=node, role=role: node.plays(role))
            writer = Writer(nodes)
            writer.connect().cursor().execute("create table rows (number serial)")
            before = timeline(writer)
            writer.start()
            gaps: list[float] = []
            for number in range(1, kills + 1):
                time.sleep(1)
                leader, killed = ensemble.leader(), time.monotonic()
                leader.stop()
                time.sleep(CALM_S)
                wait("writes", lambda: writer.written[-1] > time.monotonic() - 1)
                gaps.append(writer.longest_gap(killed - 1))
                print(f"kill {number:2}: no writes for {gaps[-1]:5.2f} s", flush=True)
                leader.start(kind, ensemble.lines)
                ensemble.wait_until_all_serve()
            writer.is_over = True
            writer.join()
            return gaps, timeline(writer) - before
        finally:
            for node in reversed(nodes):
                node.end()


def main() -> int:
    parser = argparse.ArgumentParser(prog="patroni_kills.sh")
    parser.add_argument("--kind", default="ringkeeper", help="all servers: `ringkeeper`, 3.8 or 3.9")
    parser.add_argument("--kills", type=int, default=3)
    options = parser.parse_args()
    root = tempfile.mkdtemp(prefix="patroni-kills.", dir=PEERS / "tmp")
    gaps, promotions = measure(root, options.kind, options.kills)
    print(f"{options.kind}: median {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s, {promotions} promotions")
    if options.kind == "ringkeeper" and promotions:
        print(f"Patroni has demoted its primary: see {root}")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
