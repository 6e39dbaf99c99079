"""Counts what clients lose when the leader of an ensemble is killed. leader_kills.sh describes and runs this.

Each client is a program of its own: `PROGRAM SERVERS PATH`. It creates the znode PATH, prints its session, and then
writes to the znode, with 2 ms between two writes. After a byte of input, it prints the numbers of writes, failed writes
and lost connections, and the longest time in ms between two answers.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field

from servers import Ensemble, Server, wait

HERE = os.path.dirname(os.path.abspath(__file__))
PEERS = os.environ["PEERS_DIR"]
# How long clients write between two kills.
CALM_S = 1.0


class Patient(Server):
    """A server with the shortest session timeout that Apache has by default, and with it the usual patience."""

    def settings(self, kind: str) -> tuple[list[str], list[str]]:
        return ["minSessionTimeout=4000"], []


@dataclass
class Client:
    """One client, and the number of kills that ended its connection."""

    name: str
    process: subprocess.Popen[str]
    session: str
    hit: int = 0
    figures: list[int] = field(default_factory=list)

    def end(self) -> None:
        output, _ = self.process.communicate("e", timeout=60)
        self.figures = [int(number) for number in output.split()]


def programs() -> dict[str, list[str]]:
    """The command of each client."""
    built = f"{PEERS}/leader_kills"
    return {
        "C": [f"{built}/counter"],
        "Java": ["java", "-Xmx64m", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
                 "-cp", os.environ["COUNTER_CLASSES"], "Counter"],
        "kazoo": [sys.executable, f"{HERE}/leader_kills/counter.py"],
        "Rust": [f"{PEERS}/rust_client_target/debug/counter"],
    }


def start(name: str, command: list[str], number: int, servers: str) -> Client:
    pipe = subprocess.PIPE
    process = subprocess.Popen([*command, servers, f"/{name}-{number}"], stdin=pipe, stdout=pipe,
                               stderr=subprocess.DEVNULL, text=True)
    assert process.stdout is not None
    session = process.stdout.readline().strip()
    assert session, f"the {name} client has ended"
    return Client(name, process, session)


def connected_to(server: Server) -> set[str]:
    """The sessions whose clients are connected to the server."""
    return set(re.findall(r"sid=(0x[0-9a-f]+)", server.word("cons")))


def run(root: str, kinds: list[str], kills: int, each: int) -> list[Client]:
    with Ensemble(root, kinds, Patient) as ensemble:
        ensemble.wait_until_all_serve()
        clients = [start(name, command, number, ensemble.addresses())
                   for name, command in programs().items() for number in range(each)]
        for _ in range(kills):
            time.sleep(CALM_S)
            leader = ensemble.leader()
            hit = connected_to(leader)
            for client in clients:
                client.hit += client.session in hit
            leader.stop()
            ensemble.leader()
            ensemble.wait_until_all_serve()
            time.sleep(CALM_S)
            leader.start(leader.kind, ensemble.lines)
            ensemble.wait_until_all_serve()
            # A client that looks for a server now must have found one before the next kill.
            sessions = {client.session for client in clients}
            wait("all clients", lambda sessions=sessions: sessions <= set().union(*map(connected_to, ensemble.servers)))
        for client in clients:
            client.end()
        return clients


def main() -> int:
    parser = argparse.ArgumentParser(prog="leader_kills.sh")
    parser.add_argument("--kinds", default="ringkeeper ringkeeper ringkeeper", help="the servers, such as `3.9 3.9 3.9`")
    parser.add_argument("--kills", type=int, default=3)
    parser.add_argument("--clients", type=int, default=3, help="clients of each language")
    options = parser.parse_args()
    kinds = options.kinds.split()
    root = tempfile.mkdtemp(prefix="leader-kills.", dir=f"{PEERS}/tmp")
    clients = run(root, kinds, options.kills, options.clients)
    print(f"{'client':8}{'writes':>8}{'failed':>8}{'lost':>6}{'server killed':>15}{'longest wait':>14}")
    worse = 0
    for client in clients:
        writes, failed, lost, longest = client.figures
        print(f"{client.name:8}{writes:8}{failed:8}{lost:6}{client.hit:15}{longest:11} ms")
        worse += lost > client.hit or failed > client.hit
    if worse and set(kinds) == {"ringkeeper"}:
        print(f"{worse} clients have lost more than the connections to killed servers: see {root}")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
