"""Decides whether ringkeeper was worse than Apache. These functions only compute."""

import collections
import enum
from typing import NamedTuple

from counts import Counts, Disconnect
from schedules import KINDS, LEADER, SHAPES, Schedule

# Clients may wait so much longer than with Apache.
WAIT_TOLERANCE_S = 0.5
# If Apache's watchers miss events too, their number depends on the phases and rates of the writers.
MISSED_TOLERANCE = 0.2
# A longer stall of the machine spoils an attempt: with another one on the other side, it could exceed the tolerance.
STALL_S_MAX = 0.25
# A server must disconnect a client after this part of its timeout without a confirmed touch. A lease has 95%, and
# touches may wait for a sixteenth.
SAFE_PART = 0.95 - 1 / 16
# The timeout with which a `raised` client has opened its session, as in Client.java.
FIRST_TIMEOUT_S = 4
# From a server's decision until the client reports the disconnect.
NOTICE_S = 0.5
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


class Outcome(enum.Enum):
    OK = "ok"
    # Worse in too few attempts.
    UNSTEADY = "unsteady"
    WORSE = "WORSE"
    # No verdict.
    SPOILED = "spoiled"


class Unprepared(str):
    """The reason of a side that failed before its fault began."""


def spoiled(attempt: Attempt) -> str | None:
    """Why this attempt says nothing about ringkeeper."""
    if isinstance(attempt.apache, str):
        return f"Apache: {attempt.apache}"
    if isinstance(attempt.ours, Unprepared):
        return f"before the fault: {attempt.ours}"
    stall_s = max(side.stall_s for side in attempt if isinstance(side, Counts))
    return f"CPU starvation: a thread waited {stall_s:.2f} s" if stall_s > STALL_S_MAX else None


def protects_lock(schedule: Schedule, disconnect: Disconnect, apache: Counts) -> bool:
    """Whether a lock of this client could have had two holders, had it stayed connected.

    Apache's run shows that if its lock did have two. Otherwise, its server must have been cut off from the quorum
    for so long that a leader on the other side could have expired the session."""
    client = disconnect.client
    # Apache's leader does not log a raised timeout, so its successor would expire the session after the first one.
    timeout_s = FIRST_TIMEOUT_S if (client.role, schedule.shape) == ("raised", "apache-leads") else client.timeout_s
    # Apache's leader expires sessions without a quorum too, and commits that when the links return.
    cut_off = KINDS[schedule.kind].cut_off
    return client in apache.overlaps or (
        (disconnect.server in cut_off or (schedule.shape == "apache-leads" and LEADER[0] in cut_off))
        and schedule.silence_s + client._replace(timeout_s=timeout_s).ping_interval_s >= SAFE_PART * timeout_s
        and disconnect.after_s <= schedule.silence_s + NOTICE_S
    )


def excused(schedule: Schedule, apache: Counts, ours: Counts) -> int:
    """The disconnects that protect a lock: at most one per client, and only if Apache had fewer for that client."""
    more = collections.Counter(it.client for it in ours.disconnects)
    more -= collections.Counter(it.client for it in apache.disconnects)
    return len({it.client for it in ours.disconnects if more[it.client] and protects_lock(schedule, it, apache)})


def compare(schedule: Schedule, apache: Counts, ours: Counts) -> dict[str, tuple[float, float, float]]:
    """For each count: ringkeeper's value, Apache's, and the tolerance."""

    def events(by_watcher: dict) -> int:
        # The watcher of an expired session knows that it has missed events.
        return sum(count for client, count in by_watcher.items() if client not in apache.expired + ours.expired)

    def closed_elsewhere(counts: Counts) -> int:
        # Separately, because differences at the servers with the fault could hide these.
        victims = KINDS[schedule.kind].victims
        return sum(it.server not in victims and not protects_lock(schedule, it, apache) for it in counts.disconnects)

    # Beside Apache's servers, ringkeeper does not guarantee a single holder.
    overlaps_allowed = len(apache.overlaps) if SHAPES[schedule.shape].is_mixed else 0
    comparisons = {
        "closed": (len(ours.disconnects) - excused(schedule, apache, ours), len(apache.disconnects), 0),
        "closed elsewhere": (closed_elsewhere(ours), closed_elsewhere(apache), 0),
        "expired": (len(ours.expired), len(apache.expired), 0),
        "missed": (events(ours.missed), events(apache.missed), MISSED_TOLERANCE * events(apache.missed)),
        "doubled": (events(ours.doubled), events(apache.doubled), 0),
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
    if isinstance(attempt.ours, str):
        return {"failure": attempt.ours}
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
    usable = [attempt for attempt in attempts if not spoiled(attempt)]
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
