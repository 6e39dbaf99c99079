"""Runs the published tests of other projects, with ringkeeper in the place of the server that they start.

    tests/applications/users.sh curator                                 all classes in curator.txt
    tests/applications/users.sh --apache curator                        the same tests, unchanged, on Apache's server
    tests/applications/users.sh --rounds 20 curator --only BasicTests#testSimple      also if it is excluded

Each class has its own process, network and directory in memory, so many run at the same time. No test is repeated after
a failure. The logs of a class that fails stay in $PEERS_DIR/users/logs.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import projects
from plan import TestClass

PROJECTS = ("zookeeper", "zookeeper-3.10", "curator", "kafka", "bookkeeper", "go")
CLASS_SECONDS_MAX = 1000
# All processes of a class end with its first one, which ends with this program.
ISOLATED = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]
ISOLATED += ["--map-root-user"] if os.geteuid() != 0 else []
ISOLATED += ["sh", "-c", 'ip link set lo up && hostname "$HOST" && mount -t tmpfs tmpfs tmp && "$@"', "sh"]

Project = projects.Java | projects.Go


@dataclass
class Result:
    project: str
    name: str
    cases: list[projects.Case]
    problems: list[str]


def run_class(project: Project, test: TestClass, directory: Path, options: argparse.Namespace) -> Result:
    shutil.rmtree(directory, ignore_errors=True)
    (directory / "tmp").mkdir(parents=True)
    command = [*ISOLATED, *project.command(test, options.rounds, directory)]
    environment = os.environ | project.environment | {"TMPDIR": str(directory / "tmp"), "HOST": test.host}
    environment["RINGKEEPER"] = os.path.realpath(os.environ["RINGKEEPER"])
    started = time.monotonic()
    problems = []
    with open(directory / "test.log", "w") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        try:
            subprocess.run(command, cwd=directory, env=environment, timeout=CLASS_SECONDS_MAX, check=True, **streams)
        except subprocess.TimeoutExpired:
            problems.append("it has reached its time limit")
        except subprocess.CalledProcessError as error:
            problems.append(f"it has ended with code {error.returncode}")
    cases = project.collect(directory)
    problems += [f"{case.method} ({case.name}): {case.reason}" for case in cases if case.verdict == "failed"]
    passed = sum(case.verdict == "passed" for case in cases)
    if not passed:
        problems.append("no test has passed")
    if not options.apache:
        unused = [case for case in cases if case.verdict == "passed" and not case.servers]
        problems += [f"{case.method} has never started ringkeeper" for case in unused]
        if any(b"panicked" in log.read_bytes() for log in directory.glob("servers.log")):
            problems.append("a server has panicked")
    line = f"{project.name} {test.name}: {passed} passed in {time.monotonic() - started:.0f} s"
    print("\n    FAILED ".join([line + (f"; see {directory}" if problems else ""), *problems]), flush=True)
    if not problems and not options.keep:
        shutil.rmtree(directory)
    return Result(project.name, test.name, cases, problems)


def choose(project: Project, options: argparse.Namespace) -> list[TestClass]:
    listed = project.plan.classes
    if options.only:
        named = [name.split("#") for name in options.only]
        return [replace(listed.get(name, TestClass(name)), only=methods) for name, *methods in named]
    part, parts = options.part
    return [test for test in listed.values() if test.is_short or not options.short][part - 1 :: parts]


def summarize(name: str, results: list[Result]) -> None:
    cases = [case for result in results for case in result.cases]
    passed, skipped = (sum(case.verdict == verdict for case in cases) for verdict in ("passed", "skipped"))
    methods = sum(len({case.method for case in result.cases if case.verdict == "passed"}) for result in results)
    print(f"{name}: {len(results)} classes; {passed} cases of {methods} methods passed, and {skipped} were skipped")
    for result in results:
        if result.problems:
            print(f"    FAILED {result.name}: {result.problems[0]}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("projects", nargs="+", choices=PROJECTS)
    parser.add_argument("--only", nargs="+", metavar="CLASS[#METHOD...]", help="these tests, instead of the list")
    parser.add_argument("--short", action="store_true", help="only the classes of the short form")
    parser.add_argument("--part", nargs=2, type=int, default=(1, 1), metavar=("K", "N"), help="every Nth class")
    parser.add_argument("--apache", action="store_true", help="test Apache's server")
    parser.add_argument("--rounds", type=int, default=1, help="run each test so often, to count its failures")
    parser.add_argument("--jobs", type=int, default=6, help="classes at the same time; they mostly wait")
    parser.add_argument("--keep", action="store_true", help="also keep the logs of classes that pass")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    logs = projects.INSTALLED / "logs" / ("apache" if options.apache else "ringkeeper")
    with ThreadPoolExecutor(options.jobs) as pool:
        pending = []
        for name in options.projects:
            project = projects.Go(options.apache) if name == "go" else projects.Java(name, options.apache)
            tests = choose(project, options)
            if tests and not project.is_warm():
                # The others wait for the first JVM, so it runs the quickest class.
                tests.insert(0, tests.pop())
            for test in tests:
                directory = logs / name / "-".join([test.name, *test.only[:1]])
                pending.append(pool.submit(run_class, project, test, directory, options))
                if test is tests[0] and not project.is_warm():
                    pending[-1].result()
        results = [future.result() for future in pending]
    for name in options.projects:
        summarize(name, [result for result in results if result.project == name])
    return int(not results or any(result.problems for result in results))


if __name__ == "__main__":
    sys.exit(main())
