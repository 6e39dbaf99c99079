"""The loads of ringkeeper-latency that several benchmarks use, and the servers that they run on."""

import contextlib
import json
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from harness import BINARIES, Ensemble, Server, Untuned, fail, free_port, run, wait

PIPELINED = ("--connections", 32, "--outstanding", 16)
LONE = ("--size", 100, "--connections", 1, "--outstanding", 1, "--keys", 100)
# Needs `--outstanding 1` or a rate.
SESSIONS = ("--size", 200, "--connections", 1000, "--unbatched")
# The process at each client address.
Target = dict[str, int]
# What `--json` writes.
Report = dict[str, Any]
# A load in the background gets this time to begin, and ends by itself after the second one.
BEGIN_S, BACKGROUND_S_MAX = 1, 3600
INTERRUPTED = 130


class Result(NamedTuple):
    per_second: float
    p50_ms: float
    p99_ms: float
    # Of all servers, for one operation.
    cpu_us: float


def command_for(target: Target, file: str, *options: object) -> list[str]:
    return [str(BINARIES / "ringkeeper-latency"), "--servers", ",".join(target), "--json", file,
            "--server-pid", ",".join(map(str, target.values())), *map(str, options)]


def report(target: Target, *options: object) -> Report:
    with tempfile.NamedTemporaryFile() as file:
        run(*command_for(target, file.name, *options))
        return json.loads(Path(file.name).read_text())


@contextlib.contextmanager
def meanwhile(target: Target, *options: object) -> Iterator[Report]:
    """Runs a load during a `with` statement. The report is empty until its end."""
    with tempfile.NamedTemporaryFile() as file:
        command = command_for(target, file.name, "--warmup", 0, "--duration", BACKGROUND_S_MAX, *options)
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as load:
            measured: Report = {}
            try:
                time.sleep(BEGIN_S)
                yield measured
            finally:
                load.send_signal(signal.SIGINT)
                said = load.communicate()[0]
        measured.update(json.loads(Path(file.name).read_text() or "{}"))
        if load.returncode != INTERRUPTED or not measured or any(measured["faults"].values()):
            fail(f"the load ended with {load.returncode}: {said}")


def generate(target: Target, seconds: float, *options: object, warmup: float = 0.2) -> Result:
    return result_of(report(target, "--warmup", warmup, "--duration", seconds, *options))


def result_of(found: Report) -> Result:
    p50_us, p99_us = (max(latency[name] for latency in found["latency_us"].values()) for name in ("p50", "p99"))
    return Result(found["operations_per_second"], p50_us / 1000, p99_us / 1000, found["server_cpu_us_per_op"])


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
