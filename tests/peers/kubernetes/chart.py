"""Installs, upgrades and changes releases of the Helm chart on a real node, while clients write."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from address import Address
from certificates import Issuer
from kazoo.client import KazooClient
from load import Load
from release import CHART, Release, kubectl, run, wait

APACHE = sys.argv[1]
IMAGE = ["--set", f"image.tag={sys.argv[2]}"]
# Bitnami's chart refuses other images without this setting.
APACHE_IMAGE = [
    "--set",
    "global.security.allowInsecureImages=true,image.registry=docker.io,image.repository=library/apache,image.tag=1",
]
# Bitnami's own probe succeeds before a server has joined the others.
PROBE = str(Path(__file__).parent / "probe.yaml")
# The same number as `lost_code` in tests/run.
LOST = 3


def refusals() -> None:
    """Wrong values are refused, and the message has the right ones."""
    for values, message in (
        ("replicaCuont=3", "Did you mean replicaCount?"),
        ("persistence.sizes=3Gi", "Did you mean persistence.size?"),
        ("service.port=2182", "service.port is now called service.ports.client"),
        ("image.repository=bitnami/zookeeper", "which has Apache's server"),
        ("image.tag=3.9.3", "is a version of Apache's server"),
        ("image.repository=mine,image.tag=3.8.1-debian-11-r0", "is a version of Apache's server"),
        ("metrics.serviceMonitor.enable=true", "Did you mean metrics.serviceMonitor.enabled?"),
        ("backup.enabled=true,persistence.enabled=false", "backup.enabled needs persistence.enabled"),
        ("replicaCount=three", "got string, want integer"),
        ("customLivenessProbe.exec.command={curl}", "customLivenessProbe needs curl"),
    ):
        done = subprocess.run(["helm", "template", CHART, "--set", values], capture_output=True, text=True, check=False)
        assert done.returncode != 0 and message in done.stderr, f"{values}: {done.stderr}"


def translations() -> None:
    """Values of Bitnami's charts keep their meaning. They are in a file, where Helm reads numbers differently."""
    monitor = {"enabled": True, "jobLabel": "app.kubernetes.io/instance"}
    alerts = {"metrics": {"enabled": True, "serviceMonitor": monitor, "prometheusRule": {"enabled": True}}}
    openshift = ["--api-versions", "security.openshift.io/v1"]
    # The values, further options, a text, and whether the result must contain it.
    cases: list[tuple[dict[str, Any], list[str], str, bool]] = [
        ({"maxSessionTimeout": 60_000_000}, [], '"60000000"', True),
        ({"updateStrategy": "OnDelete"}, [], "type: OnDelete", True),
        ({"livenessProbe": {"useAdmin": False}}, [], "useAdmin", False),
        ({"resourcesPreset": "micro"}, [], "limits: {memory: 1024Mi}", True),
        ({"resourcesPreset": "xlarge"}, [], "limits: {memory: 6144Mi}", True),
        ({"resourcesPreset": "none"}, [], "limits:", False),
        ({"heapSize": 4096}, [], "limits: {memory: 4096Mi}", True),
        ({"backup": {"enabled": True}}, [], ": 1001", True),
        ({"backup": {"enabled": True}}, openshift, ": 1001", False),
        (alerts, [], 'job="prod"', True),
    ]
    for values, options, text, is_there in cases:
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            json.dump(values, file)
            file.flush()
            made = run("helm", "template", "prod", CHART, "-f", file.name, *options)
        assert (text in made) == is_there, f"{values} {options}: {text}"


def decisions() -> None:
    """What the chart does depends on the StatefulSet that runs. Here a file stands for it."""
    usual = {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}
    held = {"type": "RollingUpdate", "rollingUpdate": {"partition": 3}}
    # The members and the strategy that run, the wanted `reconfigEnabled`, the members that follow, and whether the
    # upgrade's job replaces the pods.
    cases: list[tuple[str | None, dict[str, Any], str, str, bool]] = [
        (None, usual, "", "fixed", True),
        ("changeable", usual, "", "changeable", False),
        ("changeable", usual, "false", "fixed", True),
        ("fixed", usual, "", "fixed", False),
        ("fixed", usual, "true", "changeable", False),
        ("fixed", held, "", "fixed", True),
        ("fixed", {"type": "OnDelete"}, "", "fixed", True),
    ]
    with tempfile.TemporaryDirectory() as directory:
        chart = Path(directory) / "ringkeeper"
        shutil.copytree(CHART, chart)
        state = chart / "templates/_state.tpl"
        looked_up = re.sub(r'lookup "apps/v1" .*\| toYaml', '.Files.Get "running.json"', state.read_text())
        assert "running.json" in looked_up
        state.write_text(looked_up)
        for before, strategy, wanted, after, by_job in cases:
            claim = {"metadata": {"name": "data"}, "spec": {"resources": {"requests": {"storage": "8Gi"}}}}
            running = {
                "metadata": {"annotations": {"ringkeeper/members": before}} if before else {},
                "spec": {"replicas": 3, "updateStrategy": strategy, "volumeClaimTemplates": [claim]},
            }
            (chart / "running.json").write_text(json.dumps(running))
            made = run("helm", "template", str(chart), "--set", f"replicaCount=3,reconfigEnabled={wanted}")
            case = f"{before} {strategy} {wanted}"
            assert f"ringkeeper/members: {after}" in made, case
            assert ("helm.sh/hook: post-upgrade" in made) == by_job, case
        options = "replicaCount=5,reconfigEnabled=true,rbac.create=false"
        scaled = ["helm", "template", str(chart), "--set", options]
        done = subprocess.run(scaled, capture_output=True, text=True, check=False)
        assert "and without rbac.create=false" in done.stderr, done.stderr
        # While some servers use TLS and others do not, they accept both.
        options = "replicaCount=3,tls.quorum.enabled=true,tls.quorum.existingSecret=a"
        secure = ["helm", "template", str(chart), "--set", options]
        done = subprocess.run(secure, capture_output=True, text=True, check=False)
        assert "would not find each other" in done.stderr, done.stderr
        run(*secure, "--set", "extraEnvVars[0].name=ZOO_CFG_portUnification")


def births(release: Release) -> list[str]:
    """The pods, the oldest first."""
    pods = release.pods()
    return sorted(pods, key=lambda pod: pods[pod]["metadata"]["creationTimestamp"])


def from_apache_and_back(lost: list[str]) -> None:
    """Turns a release with Apache's servers into ringkeeper, and back."""
    release = Release("prod-zookeeper")
    release.install(APACHE, *APACHE_IMAGE, "--set", "replicaCount=3")
    release.ready(3)
    leader = release.leader()
    ids = [release.inside(pod, "cat", "/bitnami/zookeeper/data/myid") for pod in range(3)]
    addresses = {name: Address(pod["status"]["podIP"]) for name, pod in release.pods().items()}
    with Load("from Apache", release.service) as load:
        release.install(CHART, *IMAGE, "--set", "replicaCount=3", "--timeout", "5m")
        release.ready(3)
    lost += load.lost
    # Otherwise, a client that dials one of them waits until its session has expired.
    for name, address in addresses.items():
        assert address.refused_seconds > 3, f"{name}'s address was gone {address.refused_seconds} s after its server"
    assert births(release)[-1] == leader, f"{leader} led, and {births(release)} were replaced in this order"
    assert ids == [release.inside(pod, "cat", "/bitnami/zookeeper/data/myid") for pod in range(3)]
    assert "ringkeeper" in release.inside(0, "ringkeeper", "version").lower()
    strategy = kubectl("get", "statefulset", release.name, "-o", "jsonpath={.spec.updateStrategy.type}")
    assert strategy == "RollingUpdate", strategy
    # After a change of the members, Apache's servers could not join, so they are fixed again before the way back.
    for what, changeable in (("let the members change", "true"), ("fix the members", "false")):
        with Load(what, release.service) as load:
            # The job of the first upgrade owns the strategy for updates.
            options = f"replicaCount=3,reconfigEnabled={changeable}"
            release.install(CHART, *IMAGE, "--set", options, "--force-conflicts")
            release.ready(3)
        lost += load.lost
        release.members(3)
    with Load("back to Apache", release.service) as load:
        release.install(APACHE, *APACHE_IMAGE, "--set", "replicaCount=3", "-f", PROBE)
        release.ready(3)
    lost += load.lost
    release.remove()


def from_one_apache_to_three() -> None:
    """The data of a single server of Apache's is the beginning of an ensemble. The log has a volume of its own."""
    release = Release("single-zookeeper")
    log = ["--set", "dataLogDir=/bitnami/log"]
    # Never Bitnami's own chart: it leaves `dataLogDir` to Bitnami's image, which the tests do not have.
    release.install(str(Path(__file__).parent / "bitnami"), *APACHE_IMAGE, *log)
    release.ready(1)
    client = KazooClient(release.service)
    client.start(60)
    client.create("/fruit", b"apple")
    client.stop()
    release.install(CHART, *IMAGE, *log)
    release.ready(1)
    for options in ("reconfigEnabled=true", "reconfigEnabled=true,replicaCount=3"):
        release.install(CHART, *IMAGE, *log, "--set", options)
        release.ready(3 if "3" in options else 1)
    release.members(3)
    assert "apple" in release.inside(2, "ringkeeper-cli", "get", "/fruit")
    for pod in range(3):
        files = release.inside(pod, "ls", "/bitnami/log/version-2", "/bitnami/zookeeper/data/version-2")
        of_log, _, of_data = files.partition("/bitnami/zookeeper")
        assert "ringlog." in of_log and "ringlog." not in of_data and "snapshot." in of_data, files
    release.remove()


def life_of_a_release(lost: list[str]) -> None:
    """Installs one server, and then changes their number, restarts them, and kills some."""
    release = Release("zookeeper")
    release.install(CHART, *IMAGE, "--set", "backup.enabled=true")
    release.ready(1)
    release.members(1)
    before = 1
    for count in (3, 5, 3, 1, 3):
        with Load(f"from {before} to {count} servers", release.service) as load:
            release.install(CHART, *IMAGE, "--set", f"backup.enabled=true,replicaCount={count}")
            release.ready(count)
            release.members(count)
        lost += load.lost
        before = count
    with Load("restart all", release.service) as load:
        kubectl("rollout", "restart", f"statefulset/{release.name}")
        release.ready(3)
    lost += load.lost
    with Load("kill the leader", release.service) as load:
        kubectl("delete", "pod", release.leader(), "--force", "--grace-period=0")
        time.sleep(1)
        release.ready(3)
    lost += load.lost
    back_up_and_restore(release)
    release.remove()


def secured() -> None:
    """Certificates, also those of cert-manager, logins, io_uring, and a user that the image does not know."""
    release = Release("secured-zookeeper")
    domain = "default.svc.cluster.local"
    pods = f"{release.name}-headless.{domain}"
    issuer = Issuer("zookeeper-tls", [f"{release.name}.{domain}", f"*.{pods}"])
    issuer.issue("PKCS1")
    options = {
        "replicaCount": 3,
        "tls.client.enabled": "true",
        "tls.client.existingSecret": issuer.name,
        "tls.quorum.enabled": "true",
        "tls.quorum.autoGenerated": "true",
        "auth.client.enabled": "true",
        "auth.client.serverUsers": "ann",
        "auth.client.clientUser": "ann",
        "auth.client.clientPassword": "secret",
        "auth.client.serverPasswords": "secret",
        "auth.quorum.enabled": "true",
        "auth.quorum.serverUsers": "zoe",
        "auth.quorum.learnerUser": "zoe",
        "auth.quorum.learnerPassword": "hidden",
        "auth.quorum.serverPasswords": "hidden",
        "ioUring.enabled": "true",
        "metrics.enabled": "true",
        "metrics.serviceMonitor.enabled": "true",
        "metrics.prometheusRule.enabled": "true",
        "metrics.dashboard.enabled": "true",
        "containerSecurityContext.runAsUser": 4711,
        "containerSecurityContext.runAsGroup": 4711,
        "podSecurityContext.fsGroup": 4711,
    }
    kubectl("apply", "-f", str(Path(__file__).parent / "monitoring.yaml"))
    release.install(CHART, *IMAGE, "--set", ",".join(f"{name}={value}" for name, value in options.items()))
    release.ready(3)
    release.members(3)
    assert release.inside(0, "id", "-u").strip() == "4711"
    # Only the user may write.
    assert "sasl:ann" in release.inside(0, "zkCli.sh", "getAcl", "/").replace("'", "").replace("sasl,", "sasl:")
    release.inside(0, "zkCli.sh", "create", "/fruit", "fig")
    server = ["-server", f"{release.name}.{domain}:3181", "--ca", "/certs/client/ca.crt"]
    assert "fig" in release.inside(1, "ringkeeper-cli", *server, "get", "/fruit")
    assert "ringkeeper_serving 1" in release.inside(2, "wget", "-qO-", f"http://{release.name}-metrics:9141/metrics")
    monitored(release)
    log = kubectl("logs", f"{release.name}-0")
    assert "Serving without io_uring" not in log, log
    renewed = issuer.issue("PKCS8")
    # kubelet updates the files of a pod every minute, and when the pod changes.
    kubectl("annotate", "pods", "--all", "certificate=renewed")
    for pod in range(3):
        issuer.wait_until_shown(f"{release.name}-{pod}.{pods}", 3181, renewed)
    assert "fig" in release.inside(2, "ringkeeper-cli", *server, "get", "/fruit")
    # The profile allows io_uring, and nothing else that the usual one forbids.
    assert "not permitted" in release.inside(0, "bash", "-c", "busybox unshare -U true 2>&1 || true")
    release.remove()


def monitored(release: Release) -> None:
    """Prometheus' operator finds the servers by the ServiceMonitor, and the alerts ask for the job that it makes."""
    spec = json.loads(kubectl("get", "servicemonitor", release.name, "-o", "json"))["spec"]
    selector = ",".join(f"{name}={value}" for name, value in spec["selector"]["matchLabels"].items())
    services = json.loads(kubectl("get", "services", "-l", selector, "-o", "json"))["items"]
    [service] = services
    ports = [port["name"] for port in service["spec"]["ports"]]
    assert [endpoint["port"] for endpoint in spec["endpoints"]] == ports, (spec, ports)
    endpoints = json.loads(kubectl("get", "endpoints", service["metadata"]["name"], "-o", "json"))
    assert sum(len(subset["addresses"]) for subset in endpoints["subsets"]) == 3, endpoints
    [dashboard] = json.loads(kubectl("get", "configmaps", "-l", "grafana_dashboard=1", "-o", "json"))["items"]
    assert json.loads(dashboard["data"]["ringkeeper.json"])["panels"]
    rules = json.loads(kubectl("get", "prometheusrule", release.name, "-o", "json"))["spec"]
    asked = re.findall(r'job="([^"]*)"', json.dumps(rules).replace('\\"', '"'))
    assert set(asked) == {service["metadata"]["name"]}, set(asked)
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(rules, file)
        file.flush()
        print(run("promtool", "check", "rules", file.name), flush=True)


def back_up_and_restore(release: Release) -> None:
    """Deletes a znode, backs up, and gets the znode back, also after all servers have lost their data."""

    def job(name: str, kind: str, *variables: str) -> None:
        made = kubectl("create", "job", name, f"--from=cronjob/{release.name}-{kind}", "--dry-run=client", "-o", "json")
        manifest = json.loads(made)
        for variable in variables:
            key, _, value = variable.partition("=")
            manifest["spec"]["template"]["spec"]["containers"][0]["env"].append({"name": key, "value": value})
        subprocess.run(["kubectl", "create", "-f", "-"], input=json.dumps(manifest), text=True, check=True)
        kubectl("wait", "--for=condition=complete", f"job/{name}", "--timeout=60s")
        print(kubectl("logs", f"job/{name}"), flush=True)

    release.inside(0, "ringkeeper-cli", "create", "/fruit", "apple")
    time.sleep(1)
    at = time.strftime("%F %T", time.gmtime())
    time.sleep(1)
    release.inside(0, "ringkeeper-cli", "delete", "/fruit")
    day = time.strftime("%F", time.gmtime())
    job("backup", "backup")
    job("restore", "restore", f"DAY={day}", f"AT={at}")
    assert "apple" in release.inside(0, "ringkeeper-cli", "get", "/fruit")

    kubectl("patch", "cronjob", f"{release.name}-backup", "-p", '{"spec": {"suspend": true}}')
    kubectl("delete", "jobs", "--all", "--cascade=foreground")
    kubectl("scale", f"statefulset/{release.name}", "--replicas=0")
    kubectl("delete", "pvc", "-l", "app.kubernetes.io/component=zookeeper")
    kubectl("scale", f"statefulset/{release.name}", "--replicas=3")
    # No server begins with an empty tree unless somebody says so.
    advice = wait("advice", lambda: re.search(r"begin again with: (kubectl .*)", kubectl("logs", f"{release.name}-0")))
    run("bash", "-c", advice[1])
    release.ready(3)
    release.members(3)
    job("restore", "restore", f"DAY={day}", f"AT={at}")
    assert "apple" in release.inside(2, "ringkeeper-cli", "get", "/fruit")


def main() -> None:
    lost: list[str] = []
    refusals()
    translations()
    decisions()
    from_apache_and_back(lost)
    from_one_apache_to_three()
    life_of_a_release(lost)
    secured()
    if lost:
        print("LOST:", *lost, sep="\n", file=sys.stderr)
        sys.exit(LOST)


if __name__ == "__main__":
    main()
