"""Keeps the pauses of a virtual machine out of the tail latencies that benchmarks report."""

import math
import statistics
from collections.abc import Iterable
from pathlib import Path

# If the host has stolen more of a round's CPU time, its tail is not the server's.
STOLEN_MAX = 0.01
NOTE = f"Tails count only from rounds with at most {100 * STOLEN_MAX:g} % of stolen CPU time. A dash means that there was none."


def cpu_ticks() -> tuple[int, int]:
    """The stolen time and all CPU time since the start of the machine."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[7], sum(ticks)


class StolenTime:
    """Counts from its creation."""

    def __init__(self) -> None:
        self.before = cpu_ticks()

    def share(self) -> float:
        stolen, total = (new - old for old, new in zip(self.before, cpu_ticks()))
        return stolen / max(total, 1)


def tail(latency: float, stolen: float) -> float:
    """NaN for a round that does not count."""
    return latency if stolen <= STOLEN_MAX else math.nan


def median(values: Iterable[float]) -> float:
    """Of the rounds that count."""
    return statistics.median([value for value in values if not math.isnan(value)] or [math.nan])


def shown(value: float) -> str:
    """With at least two digits."""
    return "–" if math.isnan(value) else f"{value:,.0f}" if value >= 10 else f"{value:.{1 if value >= 1 else 2}f}"
