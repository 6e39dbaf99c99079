"""Compares the AdminServer of ringkeeper with that of Apache, and checks the metrics of ringkeeper.

    admin.py CLIENTS ADMIN CLIENTS ADMIN METRICS        addresses (host:port), those of the Apache server first

Figures that depend on time or on the program are compared by type only: see FREE.
"""

import http.client
import json
import pathlib
import re
import sys

from kazoo.client import KazooClient

COMMANDS = [
    "configuration", "connections", "dirs", "dump", "environment", "get_trace_mask", "hash", "is_read_only",
    "last_snapshot", "leader", "monitor", "observers", "ruok", "server_stats", "set_trace_mask",
    "set_trace_mask?traceMask=306", "set_trace_mask?traceMask=x", "stats", "voting_view", "watch_summary", "watches",
    "watches_by_path", "zabstate", "bogus", "snapshot", "restore", "observer_connection_stat_reset",
    # Other names of the same commands.
    "conf", "config", "cons", "env", "envi", "gtmk", "isro", "lsnp", "lead", "mntr", "obsr", "srvr", "stmk", "stat",
    "wchs", "wchc", "wchp", "orst",
]
# These commands reset figures that the other commands show, so they run last.
RESETS = ["connection_stat_reset", "stat_reset", "crst", "srst"]
# The values of these keys are compared by type only.
FREE = {
    "client_port", "data_dir", "data_log_dir", "remote_socket_address", "session_id", "established", "last_zxid",
    "last_response_time", "last_latency", "min_latency", "avg_latency", "max_latency", "datadir_size", "logdir_size",
    "data_dir_size", "log_dir_size", "uptime", "version", "timestamp", "packets_sent", "packets_received",
    "last_processed_zxid", "last_buffer_size", "min_buffer_size", "max_buffer_size", "digest", "zxid", "last_cxid",
    "num_alive_client_connections", "zookeeper.version", "last_operation", "interest_ops",
}
# Figures that ringkeeper may lack: the traffic of each top-level znode, and figures of the JVM.
ABSENT_FIGURES = re.compile(r"(read|write)_per_namespace|jvm_")
failures = 0


def fail(what):
    global failures
    failures += 1
    print(f"admin: {what}")


def ask(address, path, method="GET"):
    connection = http.client.HTTPConnection(address, timeout=20)
    connection.request(method, path)
    response = connection.getresponse()
    body = response.read().decode()
    connection.close()
    return response.status, response.getheader("Content-Type"), body


def shape(value, key=""):
    """Replaces values that may differ: a single value by its type, and each number in a list by N."""
    if isinstance(value, dict):
        if key == "expiry_time_to_session_ids":
            # How many sessions expire at the same time depends on when each has sent its last request.
            return sum(len(ids) for ids in value.values())
        if key in ("session_id_to_ephemeral_paths", "session_id_to_watched_paths"):
            return sorted(sorted(paths) for paths in value.values())
        return [(name, shape(item, name)) for name, item in value.items()]
    if isinstance(value, list):
        if key == "digests":
            return "a list"
        if value and all(isinstance(item, int) for item in value):
            return ["N"] * len(value)
        return [shape(item, key) for item in value]
    if key in FREE or key.startswith(("java.", "os.", "user.", "host.")):
        return "a number" if isinstance(value, (int, float)) else type(value).__name__
    return value


def compare(command, left, right):
    path = f"/commands/{command}"
    (status, kind, text), (own_status, own_kind, own_text) = ask(left, path), ask(right, path)
    if (status, kind) != (own_status, own_kind):
        fail(f"{path}: {status} {kind} there, {own_status} {own_kind} here")
        return
    theirs, ours = json.loads(text), json.loads(own_text)
    # The last two keys, `command` and `error`, must be in the same order.
    if list(theirs)[-2:] != list(ours)[-2:]:
        fail(f"{path}: ends with {list(theirs)[-2:]} there, with {list(ours)[-2:]} here")
    for body in (text, own_text):
        if not body.startswith("{\n  \"") or body.endswith("\n") or not body.endswith("\n}"):
            fail(f"{path}: is not printed as Apache prints it: {body!r}")
    if theirs.get("command") == "monitor":
        missing = {name for name in set(theirs) - set(ours) if not ABSENT_FIGURES.search(name)}
        if missing:
            fail(f"{path}: without {sorted(missing)}")
        quotas = {name for name in theirs if "_quota_" in name and theirs[name] != ours.get(name)}
        if quotas or "a_quota_count_limit_per_namespace" not in theirs:
            fail(f"{path}: other figures of quotas: {sorted(quotas)}")
        kinds = {name for name in set(theirs) & set(ours)
                 if isinstance(theirs[name], str) != isinstance(ours[name], str)}
        if kinds:
            fail(f"{path}: {sorted(kinds)} are of another kind")
        return
    if theirs.get("command") in ("server_stats", "stats"):
        theirs["server_stats"] = dict(sorted(theirs["server_stats"].items()))
        ours["server_stats"] = dict(sorted(ours["server_stats"].items()))
    if shape(theirs) != shape(ours):
        fail(f"{path}:\n  there {shape(theirs)}\n  here  {shape(ours)}")


def populate(clients):
    """Creates znodes, an ephemeral, a quota and watches. Returns the clients, whose sessions stay open."""
    watcher = KazooClient(hosts=clients)
    watcher.start()
    watcher.create("/a", b"x")
    watcher.create("/a/live", b"", ephemeral=True)
    watcher.create("/zookeeper/quota/a/zookeeper_limits", b"count=5,bytes=-1", makepath=True)
    watcher.create("/zookeeper/quota/a/zookeeper_stats", b"count=0,bytes=0")
    watcher.get("/a", watch=lambda event: None)
    watcher.exists("/none", watch=lambda event: None)
    other = KazooClient(hosts=clients)
    other.start()
    other.get("/a", watch=lambda event: None)
    return [watcher, other]


def check_relabelling(text):
    """The manual's rule for Apache 3.10 must rename all of Apache's counters, and nothing else."""
    page = (pathlib.Path(__file__).parents[2] / "docs/monitoring.md").read_text()
    rule = re.sub(r"\\\n *", "", re.search(r'regex: "([^"]+)"', page)[1])
    counters = set(re.findall(r"(?m)^# TYPE (\w+) counter$", text))
    wanted = {name for name in counters if not re.match("ringkeeper_|.*_total$", name)}
    renamed = {name for name in counters | set(re.findall(r"(?m)^\w+", text)) if re.fullmatch(rule, name)}
    if not wanted or renamed != wanted:
        fail(f"the rule in monitoring.md is wrong for {sorted(renamed ^ wanted)}")


def metrics(address):
    status, kind, text = ask(address, "/metrics")
    if (status, kind) != (200, "text/plain; version=0.0.4; charset=utf-8"):
        fail(f"/metrics: {status} {kind}")
    check_relabelling(text)
    samples = {}
    for line in text.splitlines():
        if line.startswith("#"):
            continue
        labels = r'\{[a-z]+="[^"]*".*\}'
        match = re.fullmatch(rf"([a-zA-Z_:][a-zA-Z0-9_:]*)({labels})? (NaN|-?[0-9.]+(E-?[0-9]+)?)", line)
        if not match:
            fail(f"/metrics: {line!r}")
            continue
        samples[match[1] + (match[2] or "")] = float(match[3])
    for name, value in [("num_alive_connections", 2), ("ephemerals_count", 1), ("watch_count", 3), ("global_sessions", 2)]:
        if samples.get(name) != value:
            fail(f"/metrics: {name} is {samples.get(name)}, not {value}")
    if not samples.get("process_resident_memory_bytes", 0) > 1e6 or not samples.get("readlatency_count", 0) > 0:
        fail("/metrics: no memory, or no reads")
    status, _, text = ask(address, "/metrics?name[]=znode_count")
    if not re.fullmatch(r"# HELP znode_count Znodes\n# TYPE znode_count gauge\nznode_count [0-9.]+\n", text):
        fail(f"/metrics?name[]=znode_count: {text!r}")
    if ask(address, "/other")[0] != 404 or ask(address, "/metrics", "TRACE")[0] != 403:
        fail("/other is there, or TRACE is allowed")


def main():
    left_clients, left, right_clients, right, exported = sys.argv[1:]
    sessions = populate(left_clients) + populate(right_clients)
    for path in ["/commands", "/commands/"]:
        *head, page = ask(right, path)
        # Apache has this command since 3.10.
        if ask(left, path) != (*head, re.sub(r"<a .*>shed_connections</a>\n<br/>\n", "", page)):
            fail(f"{path}: {ask(left, path)} there, {ask(right, path)} here")
    if ask(left, "/other")[:2] != ask(right, "/other")[:2]:
        fail(f"/other: {ask(left, '/other')} there, {ask(right, '/other')} here")
    # Apache has nothing there. Here, the console is not far.
    if ask(left, "/")[0] != 404 or ask(right, "/")[0] != 302:
        fail(f"/: {ask(left, '/')} there, {ask(right, '/')} here")
    for command in COMMANDS:
        compare(command, left, right)
    if ask(right, "/commands/ruok", "PUT")[0] != 405 or ask(right, "/commands/ruok", "HEAD")[2] != "":
        fail("PUT is allowed, or HEAD has a body")
    told = json.loads(ask(right, "/commands/icfg")[2])["initial_configuration"]
    if "metricsProvider.className=" not in told:
        fail(f"the configuration is told as {told!r}")
    metrics(exported)
    for command in RESETS:
        compare(command, left, right)
    for session in sessions:
        session.stop()
        session.close()
    print(f"admin: {len(COMMANDS) + len(RESETS)} commands compared, {failures} differences")
    sys.exit(failures > 0)


main()
