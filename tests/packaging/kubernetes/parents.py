"""Installs our chart in the place of Bitnami's in public charts that depend on it, on a real node.

    parents.py VERSION    the tag of ringkeeper's image

Each public chart is represented by the values that it ships for its dependency, and by the address that its templates
give to its application. What else it installs is left out.
"""

import json
import logging
import re
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient
from release import CHART, Release, kubectl, run

logging.getLogger("kazoo").setLevel(logging.CRITICAL)
IMAGE = {"registry": "", "repository": "ringkeeper", "tag": sys.argv[1]}
# Releases that start at the same time. A small or busy machine spends all its time on the probes of more.
AT_ONCE = 3


@dataclass
class Parent:
    """A public chart, installed as the release of this name."""

    name: str
    # What it sets for its dependency.
    values: dict[str, Any]
    # Where its application looks for ZooKeeper.
    address: str
    # Values that its user must remove: docs/kubernetes.md names them.
    removed: tuple[str, ...] = ()
    # The image that it names, which has Apache's server.
    image: dict[str, str] = field(default_factory=dict)

    def stateful_set(self) -> str:
        """The first pod or service in the address has its name, with an ending."""
        return re.match(r"(.*?)(-0|-headless)?[.:]", self.address)[1]

    def write(self, directory: Path, image: dict[str, str], removed: tuple[str, ...]) -> str:
        """Writes a chart with this dependency, as docs/kubernetes.md describes it."""
        chart = directory / self.name
        chart.mkdir(exist_ok=True)
        dependency = {
            "name": "ringkeeper",
            "alias": "zookeeper",
            "version": "*",
            "repository": f"file://{CHART}",
            "condition": "zookeeper.enabled",
        }
        about = {"apiVersion": "v2", "name": self.name, "version": "1.0.0", "dependencies": [dependency]}
        values = {name: value for name, value in self.values.items() if name not in removed}
        (chart / "Chart.yaml").write_text(json.dumps(about))
        (chart / "values.yaml").write_text(json.dumps({"zookeeper": values | {"image": image}}))
        return str(chart)


def pods(name: str, count: int) -> str:
    """The addresses of all pods, which some templates name one by one."""
    return ",".join(f"{name}-{pod}.{name}-headless.default.svc.cluster.local:2181" for pod in range(count))


CURL = {"exec": {"command": ["/bin/bash", "-c", "curl -s -m 2 http://localhost:8080/commands/ruok | grep ruok"]}}
PARENTS = [
    Parent(
        "dolphinscheduler",
        {
            "enabled": True,
            "service": {"port": 2181},
            "fourlwCommandsWhitelist": "srvr,ruok,wchs,cons",
            "persistence": {"enabled": False, "size": "20Gi", "storageClass": "-"},
        },
        "dolphinscheduler-zookeeper:2181",
    ),
    # Below kafka.zookeeper.
    Parent("datahub", {"enabled": True}, "datahub-zookeeper:2181", image={"repository": "bitnamilegacy/zookeeper"}),
    Parent("nifi", {"enabled": True, "url": "", "port": 2181, "replicaCount": 3}, "nifi-zookeeper:2181"),
    Parent("druid", {"enabled": True, "heapSize": 1024}, "druid-zookeeper-headless:2181"),
    # Until March 2026. Since then, it has templates of its own.
    Parent(
        "pinot",
        {
            "enabled": True,
            "urlOverride": "my-zookeeper:2181/my-pinot",
            "port": 2181,
            "resources": {"requests": {"memory": "1.25Gi"}},
            "replicaCount": 1,
            "autopurge": {"purgeInterval": 1, "snapRetainCount": 5},
            "heapSize": "1024",
            "jvmFlags": "-Djute.maxbuffer=4000000",
            "persistence": {"enabled": True, "storageClass": "", "size": "8Gi"},
            "global": {"security": {"allowInsecureImages": True}},
            "affinity": {},
        },
        "pinot-zookeeper:2181",
        image={"registry": "docker.io", "repository": "bitnamilegacy/zookeeper", "tag": "3.9.3-debian-12-r22"},
    ),
    Parent(
        "posthog",
        {
            "enabled": True,
            "nameOverride": "posthog-zookeeper",
            "replicaCount": 1,
            "autopurge": {"purgeInterval": 1},
            "metrics": {"enabled": False, "service": {"annotations": {"prometheus.io/scrape": "false"}}},
            "podAnnotations": None,
        },
        "posthog-posthog-zookeeper:2181",
    ),
    Parent(
        "signoz",
        {
            "enabled": True,
            "nameOverride": "",
            "podAnnotations": {"signoz.io/scrape": "true", "signoz.io/port": "9141", "signoz.io/path": "/metrics"},
            "autopurge": {"purgeInterval": 1},
            "metrics": {"enabled": True, "service": {"enabled": True, "annotations": {}}},
            "logLevel": "INFO",
            "livenessProbe": {"enabled": False},
            "readinessProbe": {"enabled": False},
            "customLivenessProbe": CURL,
            "customReadinessProbe": CURL,
            "minServerId": 1,
            "replicaCount": 1,
            "pdb": {"create": False},
            "persistence": {"enabled": True, "storageClass": None, "accessModes": ["ReadWriteOnce"], "size": "8Gi"},
            "resources": {"limits": {}, "requests": {"memory": "256Mi", "cpu": "100m"}},
        },
        "signoz-zookeeper:2181",
        removed=("livenessProbe", "readinessProbe", "customLivenessProbe", "customReadinessProbe"),
        image={"repository": "signoz/zookeeper", "tag": "3.7.1"},
    ),
    # Below clickhouse.zookeeper, as long as it had Bitnami's chart for ClickHouse.
    Parent(
        "langfuse",
        {
            "enabled": True,
            "replicaCount": 3,
            "resources": {},
            "resourcesPreset": "micro",
            "service": {"ports": {"client": 2181}},
        },
        pods("langfuse-zookeeper", 3),
        image={"repository": "bitnamilegacy/zookeeper"},
    ),
    # Bitnami's chart for Solr.
    Parent(
        "solr",
        {
            "enabled": True,
            "containerPorts": {"client": 2181},
            "fourlwCommandsWhitelist": "srvr,mntr,conf,ruok",
            "persistence": {"enabled": True, "storageClass": "", "accessModes": ["ReadWriteOnce"], "size": "8Gi"},
            "replicaCount": 3,
        },
        pods("solr-zookeeper", 3),
    ),
    # CKAN has the same chart, with values of its own.
    Parent(
        "ckan",
        {
            "enabled": True,
            "replicaCount": 1,
            "fullnameOverride": "zookeeper",
            "persistence": {"size": "1Gi"},
            "global": {"security": {"allowInsecureImages": True}},
        },
        pods("zookeeper", 1),
        image={"registry": "public.ecr.aws", "repository": "bitnami/zookeeper", "tag": "3.9.3-debian-12-r22"},
    ),
]


def refused(chart: str, message: str) -> None:
    """What would never work is refused, and the message says what to remove."""
    done = subprocess.run(["helm", "template", chart], capture_output=True, text=True, check=False)
    assert done.returncode != 0 and message in done.stderr, f"{chart}: {done.stderr}"


def write_through(address: str) -> None:
    client = KazooClient(address, timeout=10)
    client.start(60)
    client.create("/fruit", b"apple")
    client.stop()
    client.close()


def install(parent: Parent, directory: Path) -> Release:
    """Installs the public chart with our dependency, after the values that its user must remove were refused."""
    chart = parent.write(directory, IMAGE, parent.removed)
    run("helm", "dependency", "update", chart)
    if parent.removed:
        parent.write(directory, IMAGE, removed=())
        refused(chart, "needs curl")
    if parent.image:
        parent.write(directory, parent.image, parent.removed)
        refused(chart, "which has Apache's server")
    parent.write(directory, IMAGE, parent.removed)
    run("helm", "install", parent.name, chart)
    return Release(parent.stateful_set(), parent.name)


def use(parent: Parent, release: Release) -> None:
    """Writes to the address of the application, and makes room for the next one."""
    release.ready(parent.values.get("replicaCount", 1))
    write_through(parent.address)
    if not parent.values.get("persistence", {}).get("enabled", True):
        # The next pod has no data, and begins again.
        kubectl("delete", "pod", f"{release.name}-0")
        release.ready(1)
        write_through(parent.address)
    run("helm", "uninstall", parent.name)
    print(f"{parent.name}: writes to {parent.address.partition(',')[0]}", flush=True)


def main() -> None:
    began = time.monotonic()
    starting: list[tuple[Parent, Release]] = []
    with tempfile.TemporaryDirectory() as directory:
        for parent in PARENTS:
            if len(starting) == AT_ONCE:
                use(*starting.pop(0))
            starting.append((parent, install(parent, Path(directory))))
    for parent, release in starting:
        use(parent, release)
    print(f"{len(PARENTS)} public charts: {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
