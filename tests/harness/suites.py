"""The table of suites, the record of their passes, and the choice of those that run next."""

import dataclasses
import fcntl
import functools
import hashlib
import subprocess
import time
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

REPO = Path(__file__).resolve().parents[2]
PASSES = REPO / "tests/passes"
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
    def passed_on(self) -> str:
        return self.last.date if self.last else ""

    @property
    def is_due(self) -> bool:
        return not self.last or not (REPO / ".git").exists() or self.last.digest != self.digest


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", "--no-optional-locks", *arguments], cwd=REPO, text=True)


def clean_commit() -> str | None:
    """The commit that is checked out, if no file but the record differs from it."""
    if not (REPO / ".git").exists() or git("status", "--porcelain", "--", f":!{PASSES.relative_to(REPO)}"):
        return None
    return git("rev-parse", "--short=8", "HEAD").strip()


def read_table() -> list[Suite]:
    rows = [line.split() for line in PASSES.read_text().splitlines()[1:] if line]
    passes = {name: Pass(*fields) for name, *fields in rows}
    table = tomllib.loads((REPO / "tests/suites.toml").read_text())
    return [Suite(name, passes.get(name), **fields) for name, fields in table.items()]


def record(suite: Suite, commit: str, seconds: float, is_flaky: bool) -> None:
    date = time.strftime("%F", time.gmtime())
    remark = " flaky" if is_flaky else ""
    replace_pass(suite, f"{suite.name:18} {commit} {date} {seconds / 60:4.1f} {suite.digest}{remark}\n")


def replace_pass(suite: Suite, line: str) -> None:
    with PASSES.open("r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        heading, *lines = file
        file.seek(0)
        file.writelines([heading, *sorted([line, *(it for it in lines if not it.startswith(f"{suite.name} "))])])
        file.truncate()


def urgency(suite: Suite) -> tuple:
    """Due suites come first, by tier. Then `first` decides, then the oldest pass, and then the shorter time."""
    rank = TIERS.index(suite.tier) if suite.is_due else len(TIERS)
    return rank, not (suite.first and suite.is_due), suite.passed_on, suite.minutes


def plan(suites: list[Suite]) -> list[Suite]:
    """The most urgent ones that fit into `MINUTES_MAX`. The oldest pass always gets a place, so that none starves."""
    queue = sorted(suites, key=urgency)
    chosen: list[Suite] = []
    for suite in dict.fromkeys([min(queue, key=lambda it: it.passed_on), *queue]):
        wanted = [*chosen, suite]
        builds = {build for it in wanted for build in it.builds}
        if sum(it.minutes for it in wanted) + sum(BUILD_MINUTES.get(it, 0) for it in builds) <= MINUTES_MAX:
            chosen = wanted
    return chosen


def select(table: list[Suite], name: str) -> list[Suite]:
    """The suite, tier or group with this name. Raises KeyError if there is none."""
    if name in (*TIERS, "all"):
        return [it for it in table if name in (it.tier, "all")]
    if name == "due":
        return sorted((it for it in table if it.is_due), key=urgency)
    if name == "next":
        return plan([it for it in table if it.tier != "usual"])
    if name == "users":
        return [it for it in table if it.name.startswith("users-") and it.name != "users-short"]
    return [{it.name: it for it in table}[name]]
