"""Chooses the schedules, and runs several at a time. comparison.sh describes and runs this."""

import argparse
import collections
import concurrent.futures
import contextlib
import logging
import os
import resource
import shutil
import signal
import sys
from pathlib import Path

import report
import schedules
from clients import Jvm
from runner import Side
from schedules import KINDS, SHAPES, Schedule
from servers import scratch_directory
from verdict import Attempt, Outcome, decide, spoiled, without_apache, worse

# `skip_code` of env.sh.
SKIP_CODE = 77
# Mostly idle servers and clients then run on time beside busy programs.
NICENESS = -5


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="comparison.sh")
    parser.add_argument("schedules", nargs="*", type=schedules.parse, metavar="KIND:SECONDS[:SHAPE[:SEED]]")
    parser.add_argument("--kind", action="append", choices=KINDS)
    parser.add_argument("--seed", type=int, default=int(os.environ.get("RINGKEEPER_TEST_SEED", "0")))
    parser.add_argument("--part", type=int, nargs=2, default=(1, 1), metavar=("I", "N"))
    parser.add_argument("--jobs", type=int, default=4)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--control", action="store_true")
    mode.add_argument("--safety", action="store_true")
    return parser.parse_args()


def choose(options: argparse.Namespace) -> list[Schedule]:
    chosen = options.schedules or schedules.generate(options.seed)
    chosen = [it for it in chosen if it.kind in (options.kind or KINDS)][options.part[0] - 1 :: options.part[1]]
    # Equal ensembles follow each other, so that their JVMs are reused.
    return sorted(chosen, key=lambda it: (SHAPES[it.shape].baseline, it.shape, -it.length_s))


def keep_evidence(directory: Path, attempt: Attempt, sides: list[Side]) -> None:
    for name, counts, side in zip(Attempt._fields, attempt, sides):
        (directory / name).mkdir(parents=True, exist_ok=True)
        (directory / name / "clients").write_text(report.details(counts))
        for server, log in side.logs.items():
            (directory / name / server).write_text(log)


def work(
    waiting: collections.deque[Schedule], options: argparse.Namespace, evidence: Path, jvm: Jvm
) -> list[report.Result]:
    """Both sides run at the same time, so that they meet the same load on the machine."""
    memory = Path(os.environ["MEMORY_DIR"])
    sides, results = [Side(memory, jvm), Side(memory, jvm)], []
    with concurrent.futures.ThreadPoolExecutor(2) as pool, contextlib.ExitStack() as cleanup:
        for side in sides:
            cleanup.callback(side.close)
        while True:
            try:
                schedule = waiting.popleft()
            except IndexError:
                return results
            shape, attempts = SHAPES[schedule.shape], []
            shapes = [shape.baseline, shape.baseline if options.control else shape]
            while not (outcome := decide(schedule, attempts)):
                # With the same seed, the clients would repeat their luck.
                varied = schedule._replace(seed=schedule.seed + len(attempts))
                if options.safety:
                    attempt = without_apache(sides[1].run(varied, shape))
                else:
                    attempt = Attempt(*pool.map(Side.run, sides, [varied] * 2, shapes))
                attempts.append(attempt)
                if not attempt.has_counts or (not spoiled(schedule, attempt) and worse(schedule, attempt)):
                    keep_evidence(evidence / str(schedule) / str(len(attempts)), attempt, sides)
            results.append(report.Result(schedule, outcome, attempts))
            print(report.summary(results[-1]) + "\n", end="", flush=True)


def main() -> int:
    options = parse_options()
    # This is process 1 of its namespace, so its end also ends all servers.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: os._exit(128 + number))
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with contextlib.suppress(PermissionError):
        os.nice(NICENESS)
    waiting, evidence = collections.deque(choose(options)), Path(scratch_directory("comparison."))
    sides = "ringkeeper's, twice" if options.safety else "ringkeeper's/Apache's"
    print(f"{len(waiting)} schedules. Counts are {sides}. Logs go to {evidence}", flush=True)
    # Filling a large tree would starve the other schedules.
    large = [it for it in waiting if SHAPES[it.shape].znodes]
    waiting = collections.deque(it for it in waiting if it not in large)
    jvm = Jvm(evidence / "clients.log")
    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        jobs = [pool.submit(work, waiting, options, evidence, jvm) for _ in range(options.jobs)]
        results = [result for job in jobs for result in job.result()]
    if options.jobs > 1:
        # The other schedules may have starved these.
        waiting.extend(it.schedule for it in results if it.outcome is Outcome.SPOILED)
        results = [it for it in results if it.outcome is not Outcome.SPOILED]
    waiting.extend(large)
    results += work(waiting, options, evidence / "alone", jvm)

    print(f"\n{report.table(results)}\n")
    by_outcome = {outcome: [str(it.schedule) for it in results if it.outcome is outcome] for outcome in Outcome}
    print(", ".join(f"{len(names)} {outcome.value}" for outcome, names in by_outcome.items()))
    if skip_log := os.environ.get("RINGKEEPER_TEST_SKIP_LOG"):
        with open(skip_log, "a") as log:
            log.writelines(f"{name}: spoiled\n" for name in by_outcome[Outcome.SPOILED])
    if by_outcome[Outcome.WORSE]:
        print("to repeat: tests/apache/comparison.sh", *by_outcome[Outcome.WORSE])
        return 1
    if len(by_outcome[Outcome.OK]) == len(results):
        shutil.rmtree(evidence)
    return SKIP_CODE if by_outcome[Outcome.SPOILED] or not results else 0


if __name__ == "__main__":
    sys.exit(main())
