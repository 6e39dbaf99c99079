#!/usr/bin/env python3
"""Summarises the raw results of benches/compare: medians, and ringkeeper's ratio to each other server.

    benches/summary.py RUN_DIRECTORY [--plot PROGRAM]

Reads raw/<round>-<server>-<scenario>.json. Writes summary.json, summary.txt, and summary.md with a table for a README.
Prints the table of summary.txt. With --plot, PROGRAM (ringkeeper-latency) draws the median rounds of all servers in one
picture for each scenario: pictures/<scenario>-*.png and .svg.
"""

import argparse
import json
import pathlib
import statistics
import subprocess

SERVERS = ["apache", "released", "floor", "ringkeeper"]

# The floor is the latency of the disk and of loopback without a server. If it differs by more than this factor between
# rounds, another program used the machine, and the results are not comparable.
FLOOR_SPREAD_MAX = 1.5

# Scenario, name, path in the JSON file, factor for the unit, unit, and whether more is better. None means that no ratio
# is calculated.
METRICS = [
    ("set", "set 1 KB, 32 x 16", "operations_per_second", 1, "/s", True),
    ("set", "  p50", "latency_us/set/p50", 1e-3, "ms", False),
    ("set", "  p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("set", "  p99.9", "latency_us/set/p99.9", 1e-3, "ms", False),
    ("set", "  server CPU per write", "server_cpu_us_per_op", 1, "us", False),
    ("set-calls", "  system calls per write", "calls_per_op", 1, "", False),
    ("small", "set 100 B, 32 x 16", "operations_per_second", 1, "/s", True),
    ("small", "  p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("small", "  server CPU per write", "server_cpu_us_per_op", 1, "us", False),
    ("create", "create 1 KB, 32 x 16", "operations_per_second", 1, "/s", True),
    ("create", "  p50", "latency_us/create/p50", 1e-3, "ms", False),
    ("create", "  p99", "latency_us/create/p99", 1e-3, "ms", False),
    ("create", "  p99.9", "latency_us/create/p99.9", 1e-3, "ms", False),
    ("create", "  server CPU per write", "server_cpu_us_per_op", 1, "us", False),
    ("open", "set 1 KB at a fixed rate", "operations_per_second", 1, "/s", True),
    ("open", "  p50", "latency_us/set/p50", 1e-3, "ms", False),
    ("open", "  p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("open", "  p99.9", "latency_us/set/p99.9", 1e-3, "ms", False),
    ("open", "  max", "latency_us/set/max", 1e-3, "ms", False),
    ("open", "  send lag of the generator, p50", "open_loop/send_lag_us/p50", 1e-3, "ms", None),
    ("open", "  send lag of the generator, p99", "open_loop/send_lag_us/p99", 1e-3, "ms", None),
    ("open", "  server CPU", "server_cpu_cores", 100, "% core", False),
    ("open-calls", "  system calls per write", "calls_per_op", 1, "", False),
    ("shared", "the same, generator on the server's core, p50", "latency_us/set/p50", 1e-3, "ms", False),
    ("shared", "  p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("shared", "  server CPU", "server_cpu_cores", 100, "% core", False),
    ("lone", "set 100 B, 1 x 1, p50", "latency_us/set/p50", 1, "us", False),
    ("lone", "  p99", "latency_us/set/p99", 1, "us", False),
    ("lone", "  server CPU per write", "server_cpu_us_per_op", 1, "us", False),
    ("lone-calls", "  system calls per write", "calls_per_op", 1, "", False),
    ("fio", "  floor by fio: fdatasync, p50", "jobs/0/sync/lat_ns/percentile/50.000000", 1e-3, "us", None),
    ("fio", "  floor by fio: fdatasync, p99", "jobs/0/sync/lat_ns/percentile/99.000000", 1e-3, "us", None),
    ("probe", "  floor: fdatasync of 4 KiB, p50", "latency_us/fdatasync/p50", 1, "us", None),
    ("probe", "  floor: loopback round trip, p50", "latency_us/loopback/p50", 1, "us", None),
    ("probe", "  floor: 64 KiB durable writes", "direct_writes_per_second", 1, "/s", None),
    ("get", "get 1 KB, 32 x 16", "operations_per_second", 1, "/s", True),
    ("get", "  p50", "latency_us/get/p50", 1e-3, "ms", False),
    ("get", "  p99", "latency_us/get/p99", 1e-3, "ms", False),
    ("get", "  server CPU per read", "server_cpu_us_per_op", 1, "us", False),
    ("mixed", "90% get, 10% set, 32 x 16", "operations_per_second", 1, "/s", True),
    ("mixed", "  get, p99", "latency_us/get/p99", 1e-3, "ms", False),
    ("mixed", "  set, p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("multi", "multi of 10 sets of 1 KB, 32 x 4", "operations_per_second", 1, "/s", True),
    ("multi", "  p99", "latency_us/multi/p99", 1e-3, "ms", False),
    ("inserts", "create 64 B, 10 x 1000", "operations_per_second", 1, "/s", True),
    ("inserts", "  p50", "latency_us/create/p50", 1e-3, "ms", False),
    ("inserts", "  p99", "latency_us/create/p99", 1e-3, "ms", False),
    ("half", "half get, half set of 64 B, 10,000 /s: get, p50", "latency_us/get/p50", 1e-3, "ms", False),
    ("half", "  get, p99", "latency_us/get/p99", 1e-3, "ms", False),
    ("half", "  set, p50", "latency_us/set/p50", 1e-3, "ms", False),
    ("half", "  set, p99", "latency_us/set/p99", 1e-3, "ms", False),
    ("half", "  server CPU", "server_cpu_cores", 100, "% core", False),
    ("startup", "start-up with many znodes", "startup_seconds", 1, "s", False),
    ("startup", "  resident after filling", "filled_rss_kb", 1 / 1024, "MiB", False),
    ("startup", "  resident after start-up", "started_rss_kb", 1 / 1024, "MiB", False),
]


# Pictures show the round with the median of this value. A sweep runs in one round only, so it has none.
REPRESENTED_BY = {
    "set": "operations_per_second",
    "small": "operations_per_second",
    "create": "operations_per_second",
    "open": "latency_us/set/p99",
    "lone": "latency_us/set/p50",
    "get": "operations_per_second",
    "mixed": "operations_per_second",
    "multi": "operations_per_second",
    "inserts": "operations_per_second",
    "half": "latency_us/set/p99",
    "sweep": None,
}


def at(result, path):
    for name in path.split("/"):
        if isinstance(result, list) and name.isdigit() and int(name) < len(result):
            result = result[int(name)]
        elif isinstance(result, dict) and name in result:
            result = result[name]
        else:
            return None
    return result


def values(raw, server, scenario, path, factor):
    """Returns one value for each round that has it."""
    found = []
    for file in sorted(raw.glob(f"*-{server}-{scenario}.json")):
        value = at(json.loads(file.read_text()), path)
        if value is not None:
            found.append(value * factor)
    return found


def median_round(raw, server, scenario, path):
    """Returns the file of the round with the median value, or None without results."""
    files = sorted(raw.glob(f"*-{server}-{scenario}.json"))
    if path is not None:
        found = [(at(json.loads(file.read_text()), path), file) for file in files]
        files = [file for value, file in sorted(pair for pair in found if pair[0] is not None)]
    return files[(len(files) - 1) // 2] if files else None


def ticks(path):
    """Returns busy and total ticks of each core, and the busy milliseconds of each disk."""
    cores, disks = {}, {}
    for line in path.read_text().splitlines():
        words = line.split()
        if words[0].startswith("cpu") and words[0] != "cpu":
            numbers = [int(word) for word in words[1:9]]
            cores[words[0]] = (sum(numbers) - numbers[3] - numbers[4], sum(numbers))
        elif len(words) > 12 and words[0].isdigit():
            disks[words[2]] = int(words[12])
    return cores, disks


def busy(raw, server, scenario):
    """Describes how busy each core and the busiest disk were in the first round, in percent."""
    before = next(iter(sorted(raw.glob(f"*-{server}-{scenario}.before"))), None)
    if before is None or not before.with_suffix(".after").exists():
        return ""
    (cores, disks), (cores_after, disks_after) = ticks(before), ticks(before.with_suffix(".after"))
    shares = []
    for core, (worked, total) in cores.items():
        worked_after, total_after = cores_after[core]
        shares.append(f"{core} {100 * (worked_after - worked) / max(1, total_after - total):.0f}%")
    # A core's ticks are hundredths of a second.
    seconds = max(after[1] - cores[core][1] for core, after in cores_after.items()) / 100
    disk = max(disks, key=lambda disk: disks_after.get(disk, 0) - disks[disk], default=None)
    if disk is not None:
        shares.append(f"{disk} {(disks_after[disk] - disks[disk]) / 10 / max(1, seconds):.0f}%")
    return ", ".join(shares)


def plot(program, run):
    """Draws the pictures, and returns the names of their files."""
    drawn = []
    for scenario, path in REPRESENTED_BY.items():
        rounds = {server: median_round(run / "raw", server, scenario, path) for server in SERVERS}
        results = [f"{server}={file}" for server, file in rounds.items() if file is not None]
        if results:
            (run / "pictures").mkdir(exist_ok=True)
            command = [program, "plot", *results, "--out", str(run / "pictures" / scenario)]
            drawn += subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()
    return drawn


def markdown(rows):
    """The table for a README: medians and ratios, without the ranges."""
    lines = ["| | Apache 3.9 | ringkeeper | better by |", "| --- | ---: | ---: | ---: |"]
    for row in rows:
        if "apache" not in row and "ringkeeper" not in row:
            continue
        cells = [
            f"{digits(row[server]['median'])} {row['unit']}" if server in row else "-" for server in ("apache", "ringkeeper")
        ]
        better = f"{row['better_by']:.2f} x" if "better_by" in row else ""
        name = row["name"].strip()
        # An indented row belongs to the row above it.
        name = f"&nbsp;&nbsp;{name}" if row["name"].startswith(" ") else name
        lines.append(f"| {name} | {cells[0]} | {cells[1]} | {better} |")
    return "\n".join(lines) + "\n"


def is_disturbed(raw, name):
    floors = [value for server in SERVERS for value in values(raw, server, "probe", f"latency_us/{name}/p50", 1)]
    return len(floors) > 1 and max(floors) > FLOOR_SPREAD_MAX * min(floors)


def digits(value):
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("run", type=pathlib.Path)
    parser.add_argument("--plot", metavar="PROGRAM")
    arguments = parser.parse_args()
    run = arguments.run
    raw = run / "raw"
    failed = sorted(file.stem for file in raw.glob("*.failed"))
    servers = [server for server in SERVERS if any(raw.glob(f"*-{server}-*.json"))]
    others = [server for server in servers if server != "ringkeeper"]
    heads = "".join(f"{server:>12}{'(range)':>22}" for server in servers)
    lines = [f"{'':<46}{'':>8}{heads}" + "".join(f"{'to ' + server:>13}" for server in others)]
    summary = {"metrics": [], "failed": failed}
    for scenario, name, path, factor, unit, more_is_better in METRICS:
        medians, cells = {}, ""
        row = {"scenario": scenario, "name": name, "metric": path, "unit": unit, "more_is_better": more_is_better}
        for server in servers:
            found = values(raw, server, scenario, path, factor)
            if found:
                medians[server] = statistics.median(found)
                row[server] = {"median": medians[server], "rounds": found}
                span = f"({digits(min(found))} .. {digits(max(found))})"
                cells += f"{digits(medians[server]):>12}{span:>22}"
            else:
                cells += f"{'-':>12}{'':>22}"
        if not medians:
            continue
        for other in others:
            if more_is_better is None or min(medians.get(other, 0), medians.get("ringkeeper", 0)) <= 0:
                cells += f"{'':>13}"
                continue
            ratio = medians["ringkeeper"] / medians[other]
            # A ratio above 1 always means that ringkeeper is better.
            ratio = ratio if more_is_better else 1 / ratio
            row["better_by" if other == "apache" else f"to_{other}"] = ratio
            cells += f"{ratio:>12.2f}x"
        summary["metrics"].append(row)
        lines.append(f"{name:<46}{unit:>8}{cells}")
    for scenario in dict.fromkeys(metric[0] for metric in METRICS):
        for server in servers:
            if share := busy(raw, server, scenario):
                lines.append(f"busy during {scenario}, {server}: {share}")
    lines += [f"failed: {name}" for name in failed]
    summary["disturbed"] = [name for name in ("fdatasync", "loopback") if is_disturbed(raw, name)]
    for name in summary["disturbed"]:
        lines.append(f"NOT COMPARABLE: the floor ({name}) moved by more than {FLOOR_SPREAD_MAX}x between rounds")
    text = "\n".join(lines) + "\n"
    (run / "summary.txt").write_text((run / "machine.txt").read_text() + "\n" + text)
    (run / "summary.json").write_text(json.dumps(summary, indent=1) + "\n")
    (run / "summary.md").write_text(markdown(summary["metrics"]))
    print(text, end="")
    if arguments.plot:
        for file in plot(arguments.plot, run):
            print(file)


main()
