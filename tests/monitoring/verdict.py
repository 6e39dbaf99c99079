"""Tests the verdict as a classifier, with three servers, `ringkeeper-cli status`, and Prometheus with our alert rules.

    verdict.py PROMETHEUS_DIRECTORY [STAGE...]

Heavy healthy load must raise no problem. Each incident must raise its own kind within a minute, in `status` and as an
alert, and must clear when it is over. RINGKEEPER_TEST_HEALTHY_SECONDS sets the duration of the load.
The test needs libfaketime, and permission to use ptrace on its child processes.
"""

import contextlib
import ctypes
import json
import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from prometheus import MONITORING, Prometheus
from servers import RINGKEEPER, Ensemble, Server, free_port, scratch_directory, wait

HEALTHY_S = int(os.environ.get("RINGKEEPER_TEST_HEALTHY_SECONDS", "20"))
RAISED_S, CLEARED_S = 60, 90
WATCHES_MAX = 4000
ALERT = "RingkeeperUrgentProblem"
# A member that restarts or hangs is also missing for a while.
OF_ABSENCE = {"not_connected", "redundancy", "lag", "not_serving"}
PTRACE_SEIZE, PTRACE_INTERRUPT, PTRACE_DETACH, WAIT_ALL = 0x4206, 0x4207, 17, 0x40000000


class Member(Server):
    """A server with a port for Prometheus, and with `changes` to the settings of the others."""

    def __init__(self, root, number):
        super().__init__(root, number)
        self.metrics_port, self.changes, self.environment = free_port(), [], []

    def settings(self, kind):
        return [
            "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
            "metricsProvider.httpHost=127.0.0.1", f"metricsProvider.httpPort={self.metrics_port}",
            f"ringkeeper.maxWatches={WATCHES_MAX}", "ringkeeper.clientShards=3", "ringkeeper.flushEngine=thread",
            "ringkeeper.segmentBytes=16777216", *self.changes,
        ], []

    def command(self):
        return ["env", *self.environment, *super().command()]

    def renew(self, lines=None, changes=(), environment=()):
        """Starts it with an empty directory, so that the restarts of different stages add up to no loop."""
        self.stop(signal.SIGTERM)
        self.changes, self.environment = changes, environment
        self.start(self.kind, self.lines if lines is None else lines, fresh=True)
        wait(f"{self} to serve", self.mode)

    def threads(self, name):
        """The ids of the threads with this name, in the order of their start."""
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        found = []
        for task in tasks:
            with contextlib.suppress(OSError):
                if re.fullmatch(name, (task / "comm").read_text().strip()):
                    found.append(int(task.name))
        return found


@contextlib.contextmanager
def frozen(threads):
    """Stops some threads of a child process, while its others go on."""
    assert threads
    libc = ctypes.CDLL(None, use_errno=True)
    libc.ptrace.argtypes = [ctypes.c_long] * 4
    with contextlib.ExitStack() as stack:
        for thread in threads:
            assert libc.ptrace(PTRACE_SEIZE, thread, 0, 0) == 0, os.strerror(ctypes.get_errno())
            stack.callback(libc.ptrace, PTRACE_DETACH, thread, 0, 0)
            libc.ptrace(PTRACE_INTERRUPT, thread, 0, 0)
            os.waitpid(thread, WAIT_ALL)
        yield


@contextlib.contextmanager
def repeating(work):
    """Calls `work` again and again on another thread."""
    done = threading.Event()

    def run():
        while not done.wait(0.05):
            work()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def connected(server):
    client = server.client()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def status(server):
    """The problems that `status` lists at this server."""
    command = [Path(RINGKEEPER).with_name("ringkeeper-cli"), "-server", server.address(), "--json", "status"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    problems = json.loads(done.stdout)["problems"]
    assert done.returncode == int(bool(problems)), done
    return problems


def alerting(prometheus):
    """The kinds of the problems for which the alert fires."""
    return {row["metric"].get("key") for row in prometheus.ask(f'ALERTS{{alertname="{ALERT}", alertstate="firing"}}')}


def flush_threads(server):
    """The helpers of the ordering thread have its name, and start later."""
    return server.threads("ordering")[1:]


# An incident lasts while its `with` block runs. It yields a text that its problem must contain.


@contextlib.contextmanager
def not_connected(leader, victim):
    victim.stop(signal.SIGTERM)
    yield f"Server {victim.number} is not connected"
    victim.renew()


@contextlib.contextmanager
def crash_loop(leader, victim):
    for _ in range(3):
        wait("the start in the journal", lambda: list(victim.data.glob("*/journal*")))
        time.sleep(1)
        victim.restart()
        wait(f"{victim} to serve", victim.mode)
    yield f"Server {victim.number} crashed or was killed 3 times"


@contextlib.contextmanager
def serves_alone(leader, victim):
    lines = victim.lines
    victim.renew(lines=[])
    yield f"Server {victim.number} ({victim.address()}) serves clients alone"
    victim.renew(lines=lines)


@contextlib.contextmanager
def hang(leader, victim):
    with frozen(victim.threads("clients-.*")[:1]):
        yield f"Server {victim.number} hangs: the thread for clients"


@contextlib.contextmanager
def settings(leader, victim):
    victim.renew(changes=["syncLimit=11"])
    yield f"11 on server {victim.number}"
    victim.renew()


@contextlib.contextmanager
def clock_skew(leader, victim):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    victim.renew(environment=[f"LD_PRELOAD={library}", "FAKETIME=-600", "DONT_FAKE_MONOTONIC=1"])
    yield f"Server {victim.number} has a clock that is 10 min behind"
    victim.renew()


@contextlib.contextmanager
def watches(leader, victim):
    # The client is on one thread, which has half of the limit.
    count = WATCHES_MAX * 9 // 10
    with connected(victim) as client:
        for reply in [client.exists_async(f"/missing-{at}", watch=lambda event: None) for at in range(count)]:
            reply.get()
        yield f"Server {victim.number} has {count} watches, 90 % of its limit. Session {client.client_id[0]:#x}"


@contextlib.contextmanager
def large_reply(leader, victim):
    with connected(victim) as client:
        paths = [f"/queue/{at:01000}" for at in range(900)]
        for reply in [client.create_async(path) for path in ["/queue", *paths]]:
            reply.get()
        with repeating(lambda: (client.get_children("/queue"), time.sleep(1))):
            yield "list of znodes below /queue has 882 KiB"
        client.delete("/queue", recursive=True)


@contextlib.contextmanager
def slow_disk(leader, victim):
    with connected(leader) as client:
        client.ensure_path("/slow")

        def flush_slowly():
            with frozen(flush_threads(victim)):
                client.set("/slow", b"")
                time.sleep(0.3)

        with repeating(flush_slowly):
            yield "flushes of the last 30 s took over 100 ms"


INCIDENTS = [not_connected, crash_loop, serves_alone, hang, settings, clock_skew, watches, large_reply, slow_disk]


def wait_until_well(leader, prometheus):
    try:
        wait("all problems to end", lambda: time.sleep(0.5) or not (status(leader) or alerting(prometheus)), CLEARED_S)
    except AssertionError as error:
        raise AssertionError(f"{status(leader)}, alerts {alerting(prometheus)}") from error


def check_healthy(ensemble, leader, victim, prometheus):
    """As many writes and reads as the servers take, one slow flush, and a member that pauses for two seconds."""
    load = [Path(RINGKEEPER).with_name("ringkeeper-latency"), "--servers", ensemble.addresses(), "--op", "mixed",
            "--reads", "50", "--duration", str(HEALTHY_S), "--warmup", "0"]
    looks = 0
    with subprocess.Popen(load, stdout=subprocess.DEVNULL) as process:
        try:
            while process.poll() is None:
                looks += 1
                if looks == 2:
                    with frozen(flush_threads(victim)):
                        time.sleep(0.3)
                with frozen(victim.threads("ordering")[:1]) if looks == 4 else contextlib.nullcontext():
                    time.sleep(1)
                problems = status(ensemble.servers[looks % 3])
                assert not problems and not alerting(prometheus), (problems, alerting(prometheus))
        finally:
            process.kill()
    assert process.returncode == 0 and looks > 4, f"the load has ended with {process.returncode}"
    print(f"{'healthy load':14} no problem in {looks} looks, {HEALTHY_S} s, up to zxid {leader.srvr('Zxid')}")


def check_incident(incident, leader, victim, prometheus):
    kind, seen = incident.__name__, []
    # Only `status` can ask a server outside the ensemble.
    alert = "not_connected" if kind == "serves_alone" else kind
    with incident(leader, victim) as text:
        began = time.monotonic()

        def is_raised():
            time.sleep(0.5)
            seen[:] = status(leader)
            strange = {problem["kind"] for problem in seen} - OF_ABSENCE - {kind}
            assert not strange, f"{kind} has raised {seen}"
            named = any(it["kind"] == kind and text in f"{it['what']} {it['remedy']}" for it in seen)
            return named and alert in alerting(prometheus)

        try:
            wait(kind, is_raised, RAISED_S)
        except AssertionError as error:
            raise AssertionError(f"expected {text!r}: {seen}, alerts {alerting(prometheus)}") from error
        raised = time.monotonic()
    wait_until_well(leader, prometheus)
    print(f"{kind:14} raised after {raised - began:2.0f} s, cleared after {time.monotonic() - raised:2.0f} s")


def main(programs, *stages):
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    directory = scratch_directory("verdict.")
    rules = re.sub(r"for: \d+m", "for: 1s", (MONITORING / "alerts.yml").read_text())
    with Ensemble(directory, ["ringkeeper"] * 3, Member) as ensemble:
        targets = [f"127.0.0.1:{server.metrics_port}" for server in ensemble.servers]
        with Prometheus(programs, directory, free_port(), targets, rules) as prometheus:
            wait("Prometheus to scrape", lambda: len(prometheus.ask("ringkeeper_problems")) == 3)
            for incident in [*INCIDENTS, check_healthy]:
                if stages and incident.__name__.removeprefix("check_") not in stages:
                    continue
                leader = ensemble.wait_until_all_serve()
                victim = next(server for server in ensemble.servers if server is not leader)
                wait_until_well(leader, prometheus)
                if incident is check_healthy:
                    check_healthy(ensemble, leader, victim, prometheus)
                else:
                    check_incident(incident, leader, victim, prometheus)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(*sys.argv[1:])
