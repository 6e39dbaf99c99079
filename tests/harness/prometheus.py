"""Starts a Prometheus on loopback that scrapes servers, and sends queries to it."""

import json
import pathlib
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request

MONITORING = pathlib.Path(__file__).parents[2] / "monitoring"
# The HTTP status of Prometheus until it has read its files.
STARTING = 503


class Questioned:
    """Sends queries to a running Prometheus."""

    def __init__(self, address):
        self.address = address

    def get(self, path):
        """The data of an answer, or `None` while Prometheus starts."""
        try:
            with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}", timeout=20) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            if error.code == STARTING:
                return None
            raise ValueError(error.read().decode()) from error
        except OSError:
            return None

    def ask(self, question):
        """The result of a query."""
        found = self.get(f"query?{urllib.parse.urlencode({'query': question})}")
        return found["result"] if found else []

    def firing(self):
        """The names of the firing alerts, each with its instances."""
        fires = {}
        for alert in (self.get("alerts") or {"alerts": []})["alerts"]:
            if alert["state"] == "firing":
                fires.setdefault(alert["labels"]["alertname"], set()).add(alert["labels"].get("instance"))
        return fires


class Prometheus(Questioned):
    """A Prometheus that runs during a `with` block. `rules` is the text of a file with alerting rules."""

    def __init__(self, programs, directory, port, targets, rules=None):
        super().__init__(f"127.0.0.1:{port}")
        directory = pathlib.Path(directory)
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "scrape_configs": [{"job_name": "ringkeeper", "static_configs": [{"targets": targets}]}],
        }
        if rules is not None:
            (directory / "rules.yml").write_text(rules)
            config["rule_files"] = ["rules.yml"]
        (directory / "prometheus.yml").write_text(json.dumps(config))
        self.log = directory / "prometheus.log"
        self.command = [f"{programs}/prometheus", f"--config.file={directory}/prometheus.yml",
                        f"--storage.tsdb.path={directory}/data", f"--web.listen-address={self.address}"]
        self.process = None

    def __enter__(self):
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait(20)


def questions():
    """Yields the place and the query of each dashboard panel, and queries for the figures that the alerts use."""
    for panel in json.loads((MONITORING / "grafana.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            asked = target["expr"].replace("$__rate_interval", "10s").replace("$__range", "1m")
            yield f"board: {panel['title']}", asked.replace("$job", "ringkeeper").replace("$instance", ".*")
    rules = (MONITORING / "alerts.yml").read_text()
    for name in sorted(set(re.findall(r"\b(?:ringkeeper_\w+|\w+_count|connection_rejected|up)\b(?=[\[{ ])", rules))):
        yield "alerts", f'{name}{{job="ringkeeper"}}'


def has_answer(result):
    """Whether the result of a query has values, and none of them is NaN."""
    return bool(result) and all(one["value"][1] != "NaN" for one in result)
