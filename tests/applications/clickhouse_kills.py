"""Measures how long ClickHouse 18.16 takes no inserts when the leader of an ensemble is killed again and again.

    tests/harness/python tests/applications/clickhouse_kills.py [--kind KIND] [--kills N]

  --kind     the three servers: `ringkeeper` (the default), 3.8 or 3.9
  --kills    how often the leader is killed (default 3)

$RINGKEEPER is the program. With ringkeeper's servers, the exit code is 1 if a replica takes no inserts for 8 s.

Two replicas have one table. A client of each inserts one row after the other. ClickHouse refuses inserts while it has no
session, and it looks for a server again only ten seconds after a failed attempt.
"""

import argparse
import collections
import itertools
import os
import shutil
import statistics
import sys
import tempfile
import threading
import time
import urllib.error
from pathlib import Path

from clickhouse_server import ClickHouse, start_three
from servers import Ensemble, wait

PEERS = Path(os.environ["PEERS_DIR"])
# Pause between two inserts, and time to write before and after each kill.
PAUSE_S, CALM_S = 0.05, 2.0
# Longest allowed time without inserts, with ringkeeper's servers alone. ClickHouse's pause is longer.
GAP_MAX_S = 8.0


class Replica(threading.Thread):
    """A ClickHouse server, and a client that inserts rows."""

    def __init__(self, root: str, number: int, ensemble: Ensemble) -> None:
        super().__init__(daemon=True)
        self.number, self.server = number, ClickHouse(PEERS, root, number, ensemble)
        self.inserted: list[float] = []
        self.errors: collections.Counter[str] = collections.Counter()
        self.is_over = False

    def run(self) -> None:
        row = self.number
        while not self.is_over:
            row += 2
            try:
                self.server.ask(f"insert into t values ({row})")
                self.inserted.append(time.monotonic())
            except urllib.error.HTTPError as error:
                self.errors[error.read().decode()[:100]] += 1
            except OSError as error:
                self.errors[repr(error)] += 1
                self.server.serves()
            time.sleep(PAUSE_S)

    def longest_gap(self, since: float) -> float:
        times = [at for at in self.inserted if at > since]
        return max(after - before for before, after in itertools.pairwise(times))


def measure(root: str, kind: str, kills: int) -> tuple[list[float], list[Replica]]:
    with Ensemble(root, []) as ensemble:
        start_three(root, kind, ensemble)
        replicas = [Replica(root, number, ensemble) for number in (1, 2)]
        try:
            for replica in replicas:
                replica.server.create_table("t")
            for replica in replicas:
                replica.start()
            gaps: list[float] = []
            for number in range(1, kills + 1):
                time.sleep(CALM_S)
                leader, killed = ensemble.leader(), time.monotonic()
                leader.stop()
                ensemble.leader()
                late = killed + CALM_S / 2
                wait("inserts", lambda late=late: all(len([at for at in replica.inserted if at > late]) > 2
                                                      for replica in replicas))
                gaps += [replica.longest_gap(killed - 1) for replica in replicas]
                print(f"kill {number:2}: no inserts for {gaps[-2]:5.2f} and {gaps[-1]:5.2f} s", flush=True)
                leader.start(kind, ensemble.lines)
                ensemble.wait_until_all_serve()
            for replica in replicas:
                replica.is_over = True
                replica.join()
            rows = sum(len(replica.inserted) for replica in replicas)
            for replica in replicas:
                wait("all rows", lambda replica=replica: int(replica.server.ask("select count() from t")) >= rows)
            return gaps, replicas
        finally:
            for replica in replicas:
                replica.is_over = True
                replica.server.end()


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--kind", default="ringkeeper", help="all servers: `ringkeeper`, 3.8 or 3.9")
    parser.add_argument("--kills", type=int, default=3)
    options = parser.parse_args()
    root = tempfile.mkdtemp(prefix="clickhouse-kills.", dir=PEERS / "tmp")
    gaps, replicas = measure(root, options.kind, options.kills)
    print(f"{options.kind}: median {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s, no inserted row is lost")
    for error, count in sum((replica.errors for replica in replicas), collections.Counter()).most_common():
        print(f"{count:5} {error}")
    if options.kind == "ringkeeper" and max(gaps) > GAP_MAX_S:
        print(f"a replica took no inserts for more than {GAP_MAX_S:.0f} s: see {root}")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
