"""A release of a Helm chart on the test's node. chart.py and parents.py use it."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

REPO = Path(__file__).resolve().parents[3]
CHART = str(REPO / "packaging/chart")
# The namespace of kubectl's context. test.sh runs scenarios at the same time, in different namespaces.
NAMESPACE = os.environ.get("NAMESPACE", "default")
# A server that is starting or stopping may accept a connection and never reply.
PROBE_SECONDS = 10


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments: str) -> str:
    return run("kubectl", *arguments)


def wait(what: str, condition: Callable[[], Any], seconds: float = 90) -> Any:
    deadline = time.monotonic() + seconds
    while True:
        try:
            if found := condition():
                return found
        except AssertionError:
            pass
        assert time.monotonic() < deadline, f"{what}: not within {seconds} s"
        # Most conditions start kubectl, which takes 0.1 s of CPU time.
        time.sleep(1)


class Release:
    """A release of a chart that makes the StatefulSet `name`. The release has the same name, or that of `release`."""

    def __init__(self, name: str, release: str = "") -> None:
        self.name = name
        self.release = release or name
        self.service = f"{name}.{NAMESPACE}:2181"

    def install(self, chart: str, *options: str) -> None:
        run("helm", "upgrade", "--install", self.release, chart, *options)

    def pods(self) -> dict[str, dict[str, Any]]:
        found = json.loads(kubectl("get", "pods", "-o", "json", "-l", f"app.kubernetes.io/instance={self.release}"))
        servers = [pod for pod in found["items"] if pod["metadata"]["name"].rpartition("-")[0] == self.name]
        return {pod["metadata"]["name"]: pod for pod in servers}

    def ready(self, count: int) -> None:
        """Waits until this number of pods exists, and all are ready and have the newest template."""

        def are_ready() -> bool:
            state = json.loads(kubectl("get", "statefulset", self.name, "-o", "json"))
            status = state["status"]
            return (
                status.get("observedGeneration") == state["metadata"]["generation"]
                and status.get("readyReplicas") == count == status["replicas"]
                and status.get("updatedReplicas") == count
                and len(self.pods()) == count
            )

        try:
            wait(f"{count} pods of {self.name} to be ready", are_ready, 240)
        except AssertionError:
            # The node ends with the test, and only this tells why.
            print(kubectl("get", "pods", "-o", "wide"), kubectl("events", "--types=Warning"), flush=True)
            for pod in self.pods():
                print(f"the last lines of {pod}:", kubectl("logs", pod, "--tail=60"), sep="\n", flush=True)
            raise

    def inside(self, pod: int, *command: str) -> str:
        return kubectl("exec", f"{self.name}-{pod}", "--", *command)

    def mode(self, pod: str) -> str:
        """Works with both kinds of servers."""
        script = "exec 3<>/dev/tcp/localhost/2181; printf srvr >&3; cat <&3"
        answer = kubectl("exec", pod, "--", "timeout", str(PROBE_SECONDS), "bash", "-c", script)
        return next((line.split()[1] for line in answer.splitlines() if line.startswith("Mode: ")), "")

    def leader(self) -> str:
        return wait("a leader", lambda: next((pod for pod in self.pods() if self.mode(pod) == "leader"), None))

    def members(self, count: int) -> None:
        """Waits until the ensemble has this number of members."""

        def are_members() -> bool:
            lines = self.inside(0, "ringkeeper-cli", "config").splitlines()
            return sum(line.startswith("server.") for line in lines) == count

        wait(f"{count} members of {self.name}", are_members)

    def change(self, *options: str) -> None:
        """Upgrades the release as the manual does, with all its other values."""
        self.install(CHART, "--reuse-values", *options)

    def remove(self) -> None:
        run("helm", "uninstall", self.release, "--wait")
        kubectl("delete", "pvc", "-l", f"app.kubernetes.io/instance={self.release}", "--wait=false")
