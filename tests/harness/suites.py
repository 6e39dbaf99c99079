"""The table of suites, the record of their passes, and the choice of those that run next."""

import dataclasses
import fcntl
import functools
import hashlib
import os
import subprocess
import time
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

REPO = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or REPO / "target").resolve()
# A line for each suite that has passed: its name, and the fields of `Pass`.
PASSES = TARGET / "passes"
TIERS = ("usual", "safety", "other")
# A change of these makes every suite due. A narrower choice for each suite would miss dependencies.
COMMON_PATHS = ("src", "tools", "build.rs", "Cargo.toml", "Cargo.lock", ".cargo", "tests/harness", "tests/testkit")
# The time limit of the group `next`, and the lowest one of a suite.
MINUTES_MAX = 25
# The builds that `cargo test` and the usual suites do not leave behind.
BUILD_MINUTES = {"sim": 5}


class Pass(NamedTuple):
    commit: str
    date: str
    minutes: str
    # Unlike the commit, it survives a rebase, and needs no history.
    digest: str
    # `flaky` if the pass needed a retry.
    remark: str = ""


@dataclasses.dataclass(eq=False)
class Suite:
    """tests/suites.toml describes the fields."""

    name: str
    last: Pass | None
    tier: str
    minutes: float
    command: str
    paths: Sequence[str] = ()
    needs: Sequence[str] = ()
    builds: Sequence[str] = ("programs",)
    parallel: bool = False
    retry: bool = False
    first: bool = False

    @functools.cached_property
    def digest(self) -> str:
        paths = (*COMMON_PATHS, *self.paths)
        files = git("ls-files", "--stage", "--", *paths) + git("status", "--porcelain", "--", *paths)
        return hashlib.sha256((self.command + files).encode()).hexdigest()[:12]

    @property
    def is_due(self) -> bool:
        return not self.last or not (REPO / ".git").exists() or self.last.digest != self.digest


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", "--no-optional-locks", *arguments], cwd=REPO, text=True)


def clean_commit() -> str | None:
    """The commit that is checked out, if no file differs from it."""
    if not (REPO / ".git").exists() or git("status", "--porcelain"):
        return None
    return git("rev-parse", "--short=8", "HEAD").strip()


def commit_number() -> int:
    """A number that grows by one with each commit. A shallow clone cannot count, and takes the commit's hash."""
    if not (REPO / ".git").exists():
        return 0
    if git("rev-parse", "--is-shallow-repository").strip() == "true":
        return int(git("rev-parse", "HEAD"), 16)
    return int(git("rev-list", "--count", "HEAD"))


def read_table() -> list[Suite]:
    lines = PASSES.read_text().splitlines() if PASSES.exists() else []
    rows = [line.split() for line in lines if line]
    passes = {name: Pass(*fields) for name, *fields in rows}
    table = tomllib.loads((REPO / "tests/suites.toml").read_text())
    return [Suite(name, passes.get(name), **fields) for name, fields in table.items()]


def record(suite: Suite, commit: str, seconds: float, is_flaky: bool) -> None:
    date = time.strftime("%F", time.gmtime())
    remark = " flaky" if is_flaky else ""
    replace_pass(suite, f"{suite.name:18} {commit} {date} {seconds / 60:4.1f} {suite.digest}{remark}\n")


def replace_pass(suite: Suite, line: str) -> None:
    with PASSES.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        others = [it for it in file if not it.startswith(f"{suite.name} ")]
        file.truncate(0)
        file.writelines(sorted([line, *others]))


def urgency(suite: Suite) -> tuple:
    """Due suites come first, by tier. Then `first` decides."""
    rank = TIERS.index(suite.tier) if suite.is_due else len(TIERS)
    return rank, not (suite.first and suite.is_due)


def rotated(suites: list[Suite], steps: int) -> list[Suite]:
    start = steps % len(suites) if suites else 0
    return suites[start:] + suites[:start]


def plan(suites: list[Suite], minutes: float, turn: int) -> list[Suite]:
    """The most urgent suites that fit into `minutes`, with their builds.

    CI has no record, so all its suites are due. So that none starves, they take turns: `turn` chooses the due suite
    that comes before all others, and where each tier begins.
    """
    due = [it for it in suites if it.is_due]
    queue: list[Suite] = []
    for tier in TIERS:
        queue += rotated([it for it in suites if it.tier == tier], turn)
    chosen: list[Suite] = []
    for suite in dict.fromkeys(rotated(due, turn)[:1] + sorted(queue, key=urgency)):
        wanted = [*chosen, suite]
        builds = {build for it in wanted for build in it.builds}
        if sum(it.minutes for it in wanted) + sum(BUILD_MINUTES.get(it, 0) for it in builds) <= minutes:
            chosen = wanted
    return chosen


def select(table: list[Suite], name: str, minutes: float) -> list[Suite]:
    """The suite, tier or group with this name. Raises KeyError if there is none. `next` fits into `minutes`."""
    if name in (*TIERS, "all"):
        return [it for it in table if name in (it.tier, "all")]
    if name == "due":
        return sorted((it for it in table if it.is_due), key=lambda it: (urgency(it), it.minutes))
    if name == "next":
        return plan([it for it in table if it.tier != "usual"], min(minutes, MINUTES_MAX), commit_number())
    if name == "users":
        return [it for it in table if it.name.startswith("users-") and it.name != "users-short"]
    return [{it.name: it for it in table}[name]]
