"""Decides whether ringkeeper did harm. These functions only compute.

Harm is a lost, doubled or reordered write, two holders of a lock, more expired sessions than with Apache, or an outage
that is more than 2 s longer than Apache's. The report only shows the other counts.
"""

import collections
import enum
from typing import NamedTuple

from counts import Counts
from schedules import SHAPES, Schedule

# Clients may wait so much longer than with Apache.
WAIT_TOLERANCE_S = 2
# A longer stall of the machine spoils an attempt, because it changes the fault and delays what clients notice.
STALL_S_MAX = 0.25
# Timer phases decide some counts, on both sides. So a count is worse only if it is in two of three attempts.
VOTES = (2, 3)
# With packet loss, chance decides which side is worse in a single attempt.
VOTES_WITH_LOSS = (4, 4)
# Apache loses some of these votes against itself. So the count must also exceed Apache's worst result, in three of six
# attempts.
BEYOND_WORST = (3, 6)
SPOILED_MAX = 3


class Attempt(NamedTuple):
    """One schedule on both ensembles. A text says why a side has no counts."""

    apache: Counts | str
    ours: Counts | str

    @property
    def has_counts(self) -> bool:
        return all(isinstance(side, Counts) for side in self)


class Outcome(enum.Enum):
    OK = "ok"
    # Worse in too few attempts.
    UNSTEADY = "unsteady"
    WORSE = "WORSE"
    # No verdict.
    SPOILED = "spoiled"


class Unprepared(str):
    """The reason of a side that failed before its fault began, although none of its servers crashed."""


def without_apache(ours: Counts | str) -> Attempt:
    """Compared with itself, a side is worse only by what is never allowed."""
    return Attempt(Counts() if isinstance(ours, str) else ours, ours)


def violation(schedule: Schedule, ours: Counts | str) -> str | None:
    """Harm that needs no comparison with Apache, and that a busy machine does not explain."""
    if isinstance(ours, str):
        return None if isinstance(ours, Unprepared) else ours
    # A stalled holder learns of its lost connection later, but only by the length of the stall.
    overlap_s = max(ours.overlaps.values(), default=0)
    if overlap_s > ours.stall_s and not SHAPES[schedule.shape].is_mixed:
        return f"two holders of a lock for {overlap_s:.2f} s"
    return "; ".join(ours.bad_writes) or None


def spoiled(schedule: Schedule, attempt: Attempt) -> str | None:
    """Why this attempt says nothing about ringkeeper."""
    if violation(schedule, attempt.ours):
        return None
    if isinstance(attempt.apache, str):
        return f"Apache: {attempt.apache}"
    if isinstance(attempt.ours, Unprepared):
        return f"before the fault: {attempt.ours}"
    stall_s = max(side.stall_s for side in attempt if isinstance(side, Counts))
    return f"CPU starvation: a thread waited {stall_s:.2f} s" if stall_s > STALL_S_MAX else None


def compare(schedule: Schedule, apache: Counts, ours: Counts) -> dict[str, tuple[float, float, float]]:
    """For each count: ringkeeper's value, Apache's, and the tolerance."""
    # Beside Apache's servers, ringkeeper does not guarantee a single holder.
    overlaps_allowed = len(apache.overlaps) if SHAPES[schedule.shape].is_mixed else 0
    comparisons = {
        "expired": (len(ours.expired), len(apache.expired), 0),
        "overlaps": (len(ours.overlaps), overlaps_allowed, 0),
        "outage": (ours.outage_s, apache.outage_s, WAIT_TOLERANCE_S),
        "wait": (ours.wait_s, apache.wait_s, WAIT_TOLERANCE_S),
    }
    # A mover whose session has expired has no time for its reconnect.
    if not any(client.role == "mover" for client in apache.expired):
        comparisons["reconnect"] = (ours.reconnect_s, apache.reconnect_s, WAIT_TOLERANCE_S)
    return comparisons


def worse(schedule: Schedule, attempt: Attempt) -> dict[str, str]:
    """The counts in which ringkeeper was worse, each with a description. The attempt must not be spoiled."""
    if reason := violation(schedule, attempt.ours):
        return {"failure": reason}
    return {
        name: f"{round(own, 2):g} against {round(other, 2):g}"
        for name, (own, other, tolerance) in compare(schedule, *attempt).items()
        if own > other + tolerance
    }


def beyond_apaches_worst(schedule: Schedule, attempts: list[Attempt], name: str) -> int:
    """In how many of these attempts a count was worse than in all of Apache's."""
    values = [found for attempt in attempts if (found := compare(schedule, *attempt).get(name))]
    limit = max(other + tolerance for _, other, tolerance in values)
    return sum(own > limit for own, _, _ in values)


def decide(schedule: Schedule, attempts: list[Attempt]) -> Outcome | None:
    """`None` asks for another attempt."""
    usable = [attempt for attempt in attempts if not spoiled(schedule, attempt)]
    times = collections.Counter(name for attempt in usable for name in worse(schedule, attempt))
    needed, attempts_max = VOTES_WITH_LOSS if schedule.kind == "packet-loss" else VOTES
    lost = [name for name, count in times.items() if count >= needed]
    # These never happen by chance.
    if "failure" in times or ("overlaps" in times and not SHAPES[schedule.shape].is_mixed):
        return Outcome.WORSE
    if usable and not times:
        return Outcome.OK
    if lost:
        beyond = max(beyond_apaches_worst(schedule, usable, name) for name in lost)
        needed, attempts_max = BEYOND_WORST
        if beyond + attempts_max - len(usable) < needed:
            return Outcome.UNSTEADY
        if len(usable) >= attempts_max or len(attempts) - len(usable) >= SPOILED_MAX:
            return Outcome.WORSE
    elif times and max(times.values()) + attempts_max - len(usable) < needed:
        return Outcome.UNSTEADY
    if len(attempts) - len(usable) < SPOILED_MAX:
        return None
    # It is not the machine's fault if only ringkeeper never gets as far as the fault.
    never_ready = all(isinstance(it.ours, Unprepared) and isinstance(it.apache, Counts) for it in attempts)
    return Outcome.WORSE if never_ready else Outcome.SPOILED
