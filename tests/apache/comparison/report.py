"""The text for one schedule, and the table of all."""

import bisect
import collections
from typing import NamedTuple

from counts import Counts
from schedules import KINDS, Schedule
from verdict import Attempt, Outcome, spoiled, worse

LENGTH_BOUNDS_S = (1, 3, 10)
LENGTH_NAMES = ("0.1–1", "1–3", "3–10", "10–30")
# The heading of each column, how the schedules of a row are combined, and the value of one run.
COLUMNS = {
    "closed": (sum, lambda it: len(it.disconnects)),
    "expired": (sum, lambda it: len(it.expired)),
    "elections": (sum, lambda it: it.elections),
    "SNAPs": (sum, lambda it: it.snaps),
    "outage": (max, lambda it: round(it.outage_s, 1)),
    "wait": (max, lambda it: round(it.wait_s, 1)),
    "reconnect": (max, lambda it: round(it.reconnect_s, 1)),
    "missed": (sum, lambda it: sum(it.missed.values())),
    "repeated": (sum, lambda it: it.repeated),
    "doubled": (sum, lambda it: sum(it.doubled.values())),
    "overlaps": (sum, lambda it: len(it.overlaps)),
}


class Result(NamedTuple):
    schedule: Schedule
    outcome: Outcome
    attempts: list[Attempt]

    @property
    def shown(self) -> Attempt | None:
        """The attempt for the table: the last one that agrees with the outcome."""
        usable = [it for it in self.attempts if not spoiled(self.schedule, it) and it.has_counts]
        agreeing = [it for it in usable if bool(worse(self.schedule, it)) == (self.outcome is Outcome.WORSE)]
        return (agreeing or usable or [None])[-1]


def summary(result: Result) -> str:
    lines = [f"{result.outcome.value:8} {result.schedule}"]
    for attempt in result.attempts:
        if reason := spoiled(result.schedule, attempt):
            lines.append(f"spoiled: {reason}")
            continue
        if attempt.has_counts:
            pairs = {name: (value(attempt.ours), value(attempt.apache)) for name, (_, value) in COLUMNS.items()}
            pairs = [f"{name} {own}/{other}" for name, (own, other) in pairs.items() if own or other]
            lines.append(", ".join(pairs))
        lines += [f"  worse: {name}: {text}" for name, text in worse(result.schedule, attempt).items()]
    return "\n    ".join(lines)


def details(side: Counts | str) -> str:
    """Which clients had what."""
    if isinstance(side, str):
        return f"{side}\n"
    lines = [
        f"{it.after_s:.2f} s: {it.client.name} is disconnected from rank {it.server}"
        for it in sorted(side.disconnects, key=lambda it: it.after_s)
    ]
    lines += side.bad_writes
    lines += [f"{client.name} has expired" for client in side.expired]
    lines += [f"{client.name} missed {count} events" for client, count in side.missed.items()]
    lines += [f"{client.name} got {count} old events twice" for client, count in side.doubled.items()]
    lines += [f"{client.name} shared its lock for {seconds:.2f} s" for client, seconds in side.overlaps.items()]
    lines += [f"{client.name} waited up to {seconds:.2f} s for a write" for client, seconds in side.waits_s.items()]
    return "".join(f"{line}\n" for line in lines)


def table(results: list[Result]) -> str:
    """In Markdown. Each cell has ringkeeper's value and then Apache's."""
    rows = collections.defaultdict(list)
    for result in results:
        if result.shown:
            length = bisect.bisect_right(LENGTH_BOUNDS_S, result.schedule.length_s)
            rows[list(KINDS).index(result.schedule.kind), length].append(result)
    lines = [["fault", "seconds", "worse", *COLUMNS], ["---", "---", *["---:"] * (1 + len(COLUMNS))]]
    for (_, length), row in sorted(rows.items()):
        cells = [row[0].schedule.kind, LENGTH_NAMES[length]]
        cells.append(f"{sum(result.outcome is Outcome.WORSE for result in row)} of {len(row)}")
        for combine, value in COLUMNS.values():
            apache, ours = (combine(map(value, side)) for side in zip(*(result.shown for result in row)))
            cells.append(f"{ours} / {apache}")
        lines.append(cells)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
