"""What the benchmarks share: servers with their default settings, and stored results."""

import os
import pathlib
import subprocess
import sys
import time
from datetime import datetime, timezone

ROOT = pathlib.Path(__file__).resolve().parent.parent
BINARIES = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release"
sys.path.append(str(ROOT / "tests/harness"))

from servers import TIMEOUT_S, Ensemble, Server, ask, free_port, wait  # noqa: E402, F401


def fail(what):
    sys.exit(f"{pathlib.Path(sys.argv[0]).name}: {what}")


def run(*command):
    done = subprocess.run([str(part) for part in command], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    if done.returncode != 0:
        fail(f"{command[0]} ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


class Untuned(Server):
    tuning = ()
    heap = "1g"


def standalone(name, data, *settings, program=None):
    """Starts a server, for a `with` statement: `ringkeeper`, `apache`, or `released`, which is ringkeeper from the file
    `program`. The directory `data` may contain data from an earlier run."""
    kinds = {"ringkeeper": BINARIES / "ringkeeper", "apache": "3.9", "released": program and os.path.abspath(program)}
    return Untuned(data).start(kinds[name], settings)


def cpu_seconds(servers: list[Server]) -> float:
    # These are the clocks that clock_getcpuclockid returns.
    return sum(time.clock_gettime(~server.process.pid << 3 | 2) for server in servers)


def flushes(server):
    metrics = server.metrics()
    return int(metrics.get("zk_ringkeeper_log_flushes", metrics["zk_cnt_fsynctime"]))


def record(topic, text):
    """Replaces the stored result of a benchmark, in benches/runs."""
    commit = run("git", "-C", ROOT, "rev-parse", "--short", "HEAD").strip()
    command = " ".join([f"benches/{pathlib.Path(sys.argv[0]).name}", *("PATH" if it.startswith("/") else it for it in sys.argv[1:])])
    body = text if "| --- |" in text else f"```text\n{text.rstrip()}\n```\n"
    head = f"Date: {datetime.now(timezone.utc):%F}. Commit: {commit}. Command: `{command}`."
    (ROOT / f"benches/runs/{topic}.md").write_text(f"{head}\n\n{body}")
