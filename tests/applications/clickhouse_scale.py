"""Runs ClickHouse's engine (chdb) with much data, below a chroot that it may only read, and with ACLs.

    clickhouse_scale.py HOST:PORT DIRECTORY CHROOT

Keeper's feature flags change how ClickHouse reads and creates znodes. clickhouse.sh runs this on Apache's server too,
and both must pass.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import chdb

SERVER, DIRECTORY, CHROOT = sys.argv[1], Path(sys.argv[2]), sys.argv[3]
TABLE = "/clickhouse/tables/events"
# Entries of the replication queue, and blocks for deduplication.
ENTRIES = 10_000
CONFIG = """
<clickhouse>
  <zookeeper>
    <node><host>{host}</host><port>{port}</port></node>
    <root>{chroot}</root>
    <identity>ann:secret</identity>
    <operation_timeout_ms>30000</operation_timeout_ms>
  </zookeeper>
  <keeper_map_path_prefix>/clickhouse/map</keeper_map_path_prefix>
</clickhouse>
"""
host, port = SERVER.rsplit(":", 1)
(DIRECTORY / "config.xml").write_text(CONFIG.format(host=host, port=port, chroot=CHROOT))
connection = chdb.connect(f"file:{DIRECTORY}/data?config-file={DIRECTORY}/config.xml")


def query(statement: str) -> str:
    return str(connection.query(statement)).strip().replace('"', "")


def shell(command: str) -> str:
    """The output of a command of the shell, for ClickHouse's user and chroot."""
    cli = [f"{os.environ['RINGKEEPER_TEST_PROGRAMS']}/ringkeeper-cli", "-server", SERVER + CHROOT]
    lines = f"addauth digest ann:secret\n{command}\n"
    return subprocess.run(cli, input=lines, stdout=subprocess.PIPE, text=True, check=True).stdout


def run(statement: str, expected: str = "") -> None:
    began = time.monotonic()
    found = query(statement)
    assert found == expected, f"{statement}: {found}, not {expected}"
    print(f"ok {1000 * (time.monotonic() - began):6.0f} ms  {statement}")


def keeper_map(name: str, keys: int, value_bytes: int) -> None:
    query(f"create table {name} (k UInt64, v String) engine=KeeperMap('/{name}') primary key k")
    # An insert is one multi, which must fit into jute.maxbuffer.
    batch = 900_000 // (value_bytes + 200)
    for first in range(0, keys, batch):
        numbers = f"numbers({first}, {min(batch, keys - first)})"
        query(f"insert into {name} select number, repeat('a', {value_bytes}) from {numbers}")
    run(f"select count(), sum(length(v)) from {name} settings max_threads=1", f"{keys},{keys * value_bytes}")


def put_children(parent: str, children: Iterable[tuple[str, str]]) -> None:
    znodes = [{"path": "", "data": ""}, *({"path": f"/{name}", "data": data} for name, data in children)]
    file = DIRECTORY / "znodes.json"
    file.write_text(json.dumps({"format": "zookeeper-subtree", "version": 1, "path": parent, "znodes": znodes}))
    shell(f"import -A -f {file}")


def replicated_table() -> None:
    """In this engine, a replica stays read-only. So the shell writes its blocks and its queue."""
    query(f"create table replicated (a UInt64) engine=ReplicatedMergeTree('{TABLE}', 'r1') order by a")
    put_children(f"{TABLE}/blocks", ((f"all_{10**19 + n}_{10**19 + n}", "all_0_0_0") for n in range(ENTRIES)))
    put_children(f"{TABLE}/replicas/r1/queue", ((f"queue-{n:010}", "format version: 4") for n in range(ENTRIES)))
    assert "events" in shell("ls /clickhouse/tables")
    run("drop table replicated sync")
    assert "events" not in shell("ls /clickhouse/tables")


keeper_map("large", 720, 100_000)
keeper_map("many", 25_000, 1)
replicated_table()
# The first session has lasted.
run("select value from system.events where event = 'ZooKeeperInit'", "1")
sys.stdout.flush()
# Without the engine's own end, which waits for its sessions.
os._exit(0)
