"""The loads of ringkeeper-latency that several benchmarks use, and the servers that they run on."""

import contextlib
import json
import socket
import statistics
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from harness import BINARIES, Ensemble, Server, Untuned, free_port, run, wait

PIPELINED = ("--connections", 32, "--outstanding", 16)
LONE = ("--size", 100, "--connections", 1, "--outstanding", 1, "--keys", 100)
# Needs `--outstanding 1` or a rate.
SESSIONS = ("--size", 200, "--connections", 1000, "--unbatched")
# The process at each client address.
Target = dict[str, int]


class Result(NamedTuple):
    per_second: float
    p50_ms: float
    p99_ms: float
    # Of all servers, for one operation.
    cpu_us: float


def generate(target: Target, seconds: float, *options: object) -> Result:
    with tempfile.NamedTemporaryFile() as file:
        run(BINARIES / "ringkeeper-latency", "--servers", ",".join(target), "--warmup", 0.2, "--duration", seconds,
            "--server-pid", ",".join(map(str, target.values())), "--json", file.name, *options)
        report = json.loads(Path(file.name).read_text())
    p50_us, p99_us = (max(latency[name] for latency in report["latency_us"].values()) for name in ("p50", "p99"))
    return Result(report["operations_per_second"], p50_us / 1000, p99_us / 1000, report["server_cpu_us_per_op"])


def median(rounds: Iterable[Result]) -> Result:
    return Result(*map(statistics.median, zip(*rounds)))


def start_servers(undo: contextlib.ExitStack, place: Path, kind: str, count: int, of: type = Untuned) -> list[Server]:
    """A standalone server or an ensemble. The leader comes first."""
    if count == 1:
        return [undo.enter_context(of(place).start(kind))]
    ensemble = undo.enter_context(Ensemble(place, [kind] * count, of))
    leader = ensemble.wait_until_all_serve()
    return sorted(ensemble.servers, key=lambda server: server is not leader)


def target_of(servers: list[Server]) -> Target:
    return {server.address(): server.process.pid for server in servers}


def start_floor(undo: contextlib.ExitStack, place: Path, program: Path, *switches: str) -> Target:
    port = free_port()
    command = [str(program.resolve()), f"port={port}", f"file={place}/floor-{port}.log", *switches]
    process = undo.enter_context(subprocess.Popen(command))
    undo.callback(process.kill)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait("the floor to listen", listens)
    return {f"127.0.0.1:{port}": process.pid}
