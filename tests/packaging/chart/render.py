"""Renders the chart with Helm, and checks what the API server would check of the objects."""

import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import yaml

CHART = Path(__file__).resolve().parents[3] / "packaging/chart"
Object = dict[str, Any]

# A copy of the chart whose cluster is the value `global.cluster`, and which renders its notes as an object.
DIRECTORY = tempfile.TemporaryDirectory()
WITH_CLUSTER = Path(shutil.copytree(CHART, Path(DIRECTORY.name) / "ringkeeper"))
(WITH_CLUSTER / "templates/_lookup.tpl").write_text("""
{{- define "ringkeeper.lookup" }}{{ dig (index . 2) (index . 3) dict (first .).Values.global.cluster | toYaml }}{{ end }}
{{- define "ringkeeper.hasCluster" }}yes{{ end }}
""")
shutil.copy(CHART / "templates/NOTES.txt", WITH_CLUSTER / "notes.txt")
(WITH_CLUSTER / "templates/notes.yaml").write_text("""
{apiVersion: v1, kind: ConfigMap, metadata: {name: notes}, data: {text: {{ tpl (.Files.Get "notes.txt") . | toJson }}}}
""")


class Refused(Exception):
    """Helm has refused the values."""


class Loader(yaml.CSafeLoader):
    """Refuses duplicate keys."""

    def construct_mapping(self, node: Any, deep: bool = False) -> Any:
        keys = [key.value for key, _ in node.value]
        assert len(keys) == len(set(keys)), f"duplicate keys: {keys}"
        return super().construct_mapping(node, deep)


def nested(settings: Object) -> Object:
    """Turns {"a.b": 1} into {"a": {"b": 1}}."""
    values: Object = {}
    for name, value in settings.items():
        *parents, last = name.split(".")
        place = values
        for parent in parents:
            place = place.setdefault(parent, {})
        place[last] = value
    return values


def render(settings: Object, *options: str, cluster: list[Object] | None = None, name: str = "prod") -> list[Object]:
    """The objects of a release, all checked. With `cluster`, the chart finds these objects in a cluster.

    The values go through a file, where Helm reads all numbers as floats.
    """
    values = nested(settings)
    if cluster is not None:
        found = values.setdefault("global", {}).setdefault("cluster", {})
        for one in cluster:
            found.setdefault(one["kind"], {})[one["metadata"]["name"]] = one
    command = ["helm", "template", name, str(CHART if cluster is None else WITH_CLUSTER), "-f", "-", *options]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Refused(done.stderr)
    objects = [one for one in yaml.load_all(done.stdout, Loader) if one]
    check(objects)
    return objects


def find(objects: list[Object], kind: str, ending: str = "") -> Object:
    [found] = [one for one in objects if one["kind"] == kind and one["metadata"]["name"].endswith(ending)]
    return found


def template(one: Object) -> Object | None:
    """The template of an object's pods."""
    spec = one.get("spec", {})
    return spec.get("jobTemplate", {}).get("spec", spec).get("template")


def containers(pod: Object) -> list[Object]:
    return pod["spec"].get("initContainers", []) + pod["spec"]["containers"]


def unique(names: list[Any]) -> set[Any]:
    assert len(names) == len(set(names)), f"duplicates: {names}"
    return set(names)


def check(objects: list[Object]) -> None:
    """Names, labels and the references between the objects. The user's own objects have names that begin with `own`."""
    known = unique([(one["kind"], one["metadata"]["name"]) for one in objects])
    servers = find(objects, "StatefulSet")["spec"]["template"]
    ports = unique([port["name"] for port in servers["spec"]["containers"][0]["ports"]])
    for one in objects:
        kind, name, spec = one["kind"], one["metadata"]["name"], one.get("spec", {})
        assert re.fullmatch(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?", name), name
        assert len(name) <= {"CronJob": 52, "Job": 63, "Service": 63}.get(kind, 253), name
        check_metadata(one["metadata"])
        if pod := template(one):
            check_metadata(pod["metadata"])
            check_pod(pod, known, [claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])])
        if kind == "Service":
            assert unique([port["name"] for port in spec["ports"]])
            assert all(isinstance(port["targetPort"], int) or port["targetPort"] in ports for port in spec["ports"])
        if kind in ("Service", "StatefulSet", "PodDisruptionBudget", "NetworkPolicy"):
            selector = spec.get("selector") or spec["podSelector"]
            assert selector.get("matchLabels", selector).items() <= servers["metadata"]["labels"].items(), one


def check_metadata(metadata: Object) -> None:
    texts = [*metadata.get("labels", {}).values(), *metadata.get("annotations", {}).values()]
    assert all(isinstance(text, str) for text in [*texts, metadata.get("namespace", "")]), metadata


def check_pod(pod: Object, known: set[tuple[str, str]], claims: list[str]) -> None:
    volumes = pod["spec"].get("volumes", [])
    names = unique([volume["name"] for volume in volumes] + claims)
    mounted = set()
    for container in containers(pod):
        unique([variable["name"] for variable in container.get("env", [])])
        assert all(isinstance(variable.get("value", ""), str) for variable in container.get("env", [])), container
        assert all(isinstance(word, str) for word in container.get("command", [])), container
        unique([mount["mountPath"] for mount in container.get("volumeMounts", [])])
        mounted |= {mount["name"] for mount in container.get("volumeMounts", [])}
    assert mounted == names, f"mounted: {mounted}, defined: {names}"
    for source in volumes + [source for volume in volumes for source in volume.get("projected", {}).get("sources", [])]:
        for kind, key in (("Secret", "secret"), ("ConfigMap", "configMap")):
            name = source.get(key, {}).get("name") or source.get(key, {}).get("secretName")
            assert not name or name.startswith(("own", "kube-root-ca")) or (kind, name) in known, source
