"""Runs ClickHouse's present engine (chdb) on a running server, and counts its requests. clickhouse.sh calls this.

    clickhouse.py HOST:PORT DIRECTORY

A proxy on loopback reads the opcodes. Without the requests of ClickHouse's Keeper, the engine sends one request for
each key of a KeeperMap, needs 49 to drop a replicated table, and refuses transactions.
"""

import collections
import os
import socket
import struct
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import chdb
from proxy import Proxy
from wire import read_frame, text

PING, CLOSE, REMOVE_RECURSIVE = 11, -11, 503
SERVER, DIRECTORY = sys.argv[1], Path(sys.argv[2])
# Paths of this run.
ROOT = f"/clickhouse-{os.getpid()}"

CONFIG = """
<clickhouse>
  <zookeeper>
    <node><host>127.0.0.1</host><port>{port}</port></node>
    <session_timeout_ms>10000</session_timeout_ms>
  </zookeeper>
  <keeper_map_path_prefix>{root}/map</keeper_map_path_prefix>
  <transaction_log><zookeeper_path>{root}/txn</zookeeper_path></transaction_log>
  <allow_experimental_transactions>1</allow_experimental_transactions>
</clickhouse>
"""


class Counting(Proxy):
    """Counts the requests by opcode."""

    def __init__(self, server: str) -> None:
        self.counts: collections.Counter[int] = collections.Counter()
        super().__init__(server)

    def requests(self, client: socket.socket) -> Iterator[bytes]:
        # The handshake has no opcode.
        yield text(read_frame(client))
        while frame := read_frame(client):
            self.counts[struct.unpack(">i", frame[4:8])[0]] += 1
            yield text(frame)


class Engine:
    """A ClickHouse that uses the proxy."""

    def __init__(self, proxy: Counting) -> None:
        config = DIRECTORY / "config.xml"
        config.write_text(CONFIG.format(port=proxy.port, root=ROOT))
        self.proxy = proxy
        self.connection = chdb.connect(f"file:{DIRECTORY}/data?config-file={config}")
        self.failed = 0

    def run(
        self, statement: str, expected: str | None = None, requests: int | None = None, refusal: str = ""
    ) -> None:
        """Runs a statement. It must have this result or refusal, and need at most so many requests."""
        self.proxy.counts.clear()
        began = time.monotonic()
        try:
            result = str(self.connection.query(statement)).strip().replace('"', "")
            error = "" if expected is None or result == expected else f"{result!r}, not {expected!r}"
            error = error or (refusal and f"not refused with {refusal!r}")
        except Exception as refused:  # chdb has no type of its own for these.
            error = "" if refusal and refusal in str(refused) else str(refused)[:300]
        sent = sum(count for op, count in self.proxy.counts.items() if op not in (PING, CLOSE))
        if not error and requests is not None and sent > requests:
            error = f"{sent} requests, more than {requests}: {dict(self.proxy.counts)}"
        self.failed += bool(error)
        took_ms = 1000 * (time.monotonic() - began)
        print(f"{'FAILED ' if error else 'ok     '} {sent:4} requests {took_ms:5.0f} ms  {statement[:90]}")
        if error:
            print(f"        {error}")


def main() -> int:
    engine = Engine(Counting(SERVER))
    keys = "select number, toString(number) from numbers(100)"
    engine.run("create table map (k UInt64, v String) engine=KeeperMap('/map') primary key k")
    engine.run(f"insert into map {keys}", requests=5)
    engine.run(f"insert into map {keys}", requests=5)
    engine.run("select sum(k) from map where k in (1, 2, 3, 50, 1000)", "56", requests=3)
    engine.run("select count(), sum(k) from map", "100,4950", requests=5)
    # The server refuses a write above jute.maxbuffer, and the session stays.
    large = "repeat('a', 600000) || repeat('b', 600000)"
    engine.run(f"insert into map select 100, {large}", refusal="Bad arguments", requests=3)
    # One multiRead has the paths of all keys, which are longer than jute.maxbuffer together.
    for first in range(100, 30100, 5000):
        engine.run(f"insert into map select number, '' from numbers({first}, 5000)")
    engine.run("select count(), sum(k) from map settings max_threads=1", "30100,452989950")
    engine.run("drop table map sync")
    engine.run(f"create table replicated (a UInt64) engine=ReplicatedMergeTree('{ROOT}/table', 'r1') order by a")
    engine.run("drop table replicated sync", requests=40)
    assert engine.proxy.counts[REMOVE_RECURSIVE], f"a DROP removes no subtree at once: {engine.proxy.counts}"
    engine.run(f"select generateSerialID('{os.getpid()}')", "0")
    engine.run("create table plain (a UInt64) engine=MergeTree order by a")
    for end, expected in (("rollback", "0"), ("commit", "1")):
        engine.run("begin transaction")
        engine.run("insert into plain values (1)")
        engine.run(end)
        engine.run("select count() from plain", expected)
    engine.run("set enable_unique_key = 1")
    engine.run("create table unique (a UInt64, b UInt64) engine=MergeTree order by a unique key a")
    engine.run("insert into unique values (1, 1)")
    engine.run("insert into unique values (1, 2)")
    engine.run("select a, b from unique", "1,2")
    return 1 if engine.failed else 0


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    # Without the engine's own end, which waits for its sessions.
    os._exit(code)
