"""What one ensemble did during one schedule, computed from the report of its clients."""

import dataclasses
import itertools
from typing import Any, NamedTuple

# The window of events that may come twice begins so many session timeouts before the fault. See docs/failover.md.
WINDOW_TIMEOUTS = 2
WINDOW_MARGIN_S = 0.5


class Client(NamedTuple):
    """`home` is the rank of its first server: 0 is the leader, and observers come last."""

    role: str
    timeout_s: int
    home: int

    @property
    def name(self) -> str:
        return f"{self.role}-{self.timeout_s}s-at-{self.home}"


class Disconnect(NamedTuple):
    client: Client
    # Since the fault began.
    after_s: float
    # The rank of the server.
    server: int


@dataclasses.dataclass
class Counts:
    disconnects: list[Disconnect] = dataclasses.field(default_factory=list)
    expired: list[Client] = dataclasses.field(default_factory=list)
    # Events, by watcher.
    missed: dict[Client, int] = dataclasses.field(default_factory=dict)
    # Events that came again, although the client had them before the window around the fault.
    doubled: dict[Client, int] = dataclasses.field(default_factory=dict)
    # The seconds for which a holder was connected after a rival had got its lock.
    overlaps: dict[Client, float] = dataclasses.field(default_factory=dict)
    # The longest time in which no write was acknowledged.
    outage_s: float = 0
    # The longest wait for one write, by writer.
    waits_s: dict[Client, float] = dataclasses.field(default_factory=dict)
    # The longest time that a mover needed for its next connection.
    reconnect_s: float = 0
    elections: int = 0
    snaps: int = 0
    # The longest delay of the clients' JVM, or of the fault's begin and end.
    stall_s: float = 0
    # Events from within that window that came again. No server can know whether the client had read them.
    repeated: int = 0
    # Descriptions of lost, doubled and reordered writes.
    bad_writes: list[str] = dataclasses.field(default_factory=list)

    @property
    def wait_s(self) -> float:
        return max(self.waits_s.values(), default=0)


def from_report(clients: list[Client], report: dict[str, Any], began: float) -> Counts:
    """All times in the report are of the monotonic clock. What came before `began` does not count."""
    counts, acknowledgements = Counts(stall_s=report["stall_s"]), []
    for client in clients:
        seen = report["clients"][client.name]
        for at, server in seen["disconnects"]:
            if began <= at <= report["ended"]:
                counts.disconnects.append(Disconnect(client, at - began, server))
        counts.expired += [client] * seen["expired"]
        if seen["missed"]:
            counts.missed[client] = seen["missed"]
        window_s = WINDOW_TIMEOUTS * client.timeout_s + WINDOW_MARGIN_S
        if old := sum(first < began - window_s for first in seen["doubled"]):
            counts.doubled[client] = old
        counts.repeated += len(seen["doubled"]) - old
        if taken := report["taken"].get(client.name):
            overlap_s = sum(max(until - max(since, taken), 0) for since, until in seen["connections"])
            if overlap_s:
                counts.overlaps[client] = overlap_s
        if client.role == "mover":
            pairs = itertools.pairwise(seen["connections"])
            gaps = [since - until for (_, until), (since, _) in pairs if since > began]
            counts.reconnect_s = max([counts.reconnect_s, *gaps])
        if writes := [(sent, acknowledged) for sent, acknowledged in seen["writes"] if acknowledged > began]:
            counts.waits_s[client] = max(acknowledged - sent for sent, acknowledged in writes)
            acknowledgements += [acknowledged for _, acknowledged in writes]
    times = [began, *sorted(acknowledgements)]
    counts.outage_s = max(later - earlier for earlier, later in itertools.pairwise(times))
    return counts
