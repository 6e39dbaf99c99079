"""See swap.sh. Arguments: version, ringkeeper.sh."""

import itertools
import logging
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

from apache_server import Apache
from contents import first_run, second_run
from lost import assert_kept
from servers import PROGRAMS
from under_test import SUPER, Live, Ringkeeper, assert_same, read_all, zxid

VERSION, RINGKEEPER = sys.argv[1:3]
ROUNDS = 3


def change(client, live, turn):
    """Makes a few changes of each kind. Each turn also deletes znodes of the turn before it."""
    client.create(f"/turn-{turn}/deep/er", str(turn).encode(), makepath=True)
    version = client.get("/data")[1].version
    client.set("/data", f"turn {turn}".encode(), version=version)
    client.create("/seq/n-", b"s", sequence=True)
    live.create(f"/ephemeral-{turn}", b"", ephemeral=True)
    if turn > 0:
        client.delete(f"/turn-{turn - 1}/deep/er")
        client.delete(f"/ephemeral-{turn - 1}")
    # With so many writes, both servers take snapshots while they run.
    for _ in range(60):
        client.set("/large", os.urandom(100))


def swap(data, compression):
    apache = Apache(VERSION, data, "snapCount=100", f"snapshot.compression.method={compression}")
    apache.start()
    ringkeeper = Ringkeeper(RINGKEEPER, os.path.join(data, "zoo.cfg"))
    serving = apache
    try:
        first, second, closing = apache.client(), apache.client(), apache.client()
        first_run(first, closing, with_ttl=False)
        closing.stop()
        second_run(second)
        live = [Live(first), Live(second)]
        for turn in range(2 * ROUNDS):
            super_client = apache.client(auth=[SUPER])
            change(super_client, second, turn)
            super_client.stop()
            super_client.close()
            expected, zxid_before = read_all(apache), zxid(apache)
            stopping, serving = serving, None
            stopping.stop()
            following = ringkeeper if stopping is apache else apache
            following.start()
            serving = following
            when = f"turn {turn}, {type(stopping).__name__} to {type(following).__name__}"
            assert_kept(zxid(apache) == zxid_before, f"{when}: {zxid(apache)}, after {zxid_before}")
            for one in live:
                one.assert_it_goes_on()
            assert_same(expected, read_all(apache), when)
            metrics = apache.metrics()
            written = [file.name for file in pathlib.Path(data, "version-2").glob("snapshot.*")]
            assert all(name.endswith(compression) for name in written), written
            assert_kept(metrics["zk_digest_mismatches_count"] == "0", f"{when}: digests differ, {metrics}")
        said = apache.output()
        assert_kept("igests are not" not in said and "problem reading snap" not in said, said)
        print(f"Apache {VERSION}: {2 * ROUNDS} times from one server to the other, {len(expected.splitlines())} znodes,",
              f"snapshots {compression or 'plain'}")
    finally:
        if serving:
            serving.stop()


def fork(data, digests):
    """Apache starts after a crash of ringkeeper, whose log it cannot read. Of both histories, the newer one counts."""
    apache = Apache(VERSION, data, f"digest.enabled={digests}")
    ringkeeper = Ringkeeper(RINGKEEPER, os.path.join(data, "zoo.cfg"))
    apache.start()
    first = apache.client()
    first.create("/common", b"1")
    first.stop()
    first.close()
    apache.stop()
    ringkeeper.start()
    lost = apache.client()
    for number in range(20):
        lost.create(f"/ringkeeper-{number}", b"lost")
    lost.set("/common", b"ringkeeper")
    ringkeeper.crash()
    lost.stop()
    lost.close()
    apache.start()
    kept = apache.client()
    for number in range(10):
        kept.create(f"/apache-{number}", b"kept")
    kept.set("/common", b"apache")
    kept.stop()
    kept.close()
    expected = read_all(apache)
    apache.stop()
    for _ in range(2):
        ringkeeper.start()
        assert_same(expected, read_all(apache), f"digests {digests}")
        ringkeeper.crash()
    aside = [file.name for file in pathlib.Path(data, "version-2", "older-history.1").iterdir()]
    # ringkeeper's log, and the snapshot from which both have continued.
    assert {name.split(".")[0] for name in aside} == {"ringlog", "snapshot"}, aside
    print(f"Apache {VERSION}: two histories, digests {digests}: the newer one counts, {len(aside)} files of the other are kept")


def first_snapshot(data, digests):
    """Apache can read the snapshot with which a new ringkeeper has begun."""
    apache = Apache(VERSION, data, f"digest.enabled={digests}")
    ringkeeper = Ringkeeper(RINGKEEPER, os.path.join(data, "zoo.cfg"))
    # This writes zoo.cfg.
    apache.start()
    apache.stop()
    shutil.rmtree(os.path.join(data, "version-2"))
    ringkeeper.start()
    expected = read_all(apache)
    ringkeeper.crash()
    assert [file.name for file in pathlib.Path(data, "version-2").glob("snapshot.*")] == ["snapshot.0"]
    apache.start()
    try:
        assert_same(expected, read_all(apache), f"digests {digests}")
    finally:
        apache.stop()


def restored(data, digests):
    """Apache can read a restored state, whose snapshot has a digest whatever zoo.cfg says."""
    apache = Apache(VERSION, data, f"digest.enabled={digests}")
    apache.start()
    client = apache.client()
    client.create("/restored")
    client.stop()
    expected = read_all(apache)
    apache.stop()
    backup = pathlib.Path(data, "version-2").rename(pathlib.Path(data, "backup"))
    for program, *arguments in (("ringkeeper-snapshot", "restore", "-o", data, backup),
                                ("ringkeeper", "prepare-apache", os.path.join(data, "zoo.cfg"))):
        subprocess.run([pathlib.Path(PROGRAMS, program), *arguments], check=True, stdout=subprocess.DEVNULL)
    apache.start()
    try:
        assert_same(expected, read_all(apache), f"digests {digests}")
    finally:
        apache.stop()


def main():
    logging.disable(logging.CRITICAL)
    for compression in ("", "gz", "snappy"):
        data = tempfile.mkdtemp()
        try:
            swap(data, compression)
        except BaseException:
            print(f"kept for a look: {data}", file=sys.stderr)
            raise
        shutil.rmtree(data)
    for check, digests in itertools.product((fork, first_snapshot, restored), ("true", "false")):
        data = tempfile.mkdtemp()
        try:
            check(data, digests)
        except BaseException:
            print(f"kept for a look: {data}", file=sys.stderr)
            raise
        shutil.rmtree(data)
    sys.stdout.flush()
    # The open clients still try to reconnect, so the process must end at once.
    os._exit(0)


main()
