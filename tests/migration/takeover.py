"""See takeover.sh. Arguments: version, ringkeeper.sh."""

import logging
import os
import pathlib
import shutil
import sys
import tempfile

from apache_server import Apache
from contents import first_run, second_run
from kazoo import security
from lost import assert_kept
from under_test import SUPER, Live, Ringkeeper, assert_same, read_all, zxid

VERSION, RINGKEEPER = sys.argv[1:3]
def change(client, live):
    """Makes changes after the takeover, most of them to data that Apache wrote."""
    # The next sequential name contains the number of children ever created. `cversion` counts creations and deletions.
    stat = client.get("/seq")[1]
    ever_made = (stat.cversion + stat.children_count) // 2
    assert client.create("/seq/n-", b"s", sequence=True) == "/seq/n-%010d" % ever_made
    assert client.get("/ephemeral-second")[1].ephemeralOwner == live.client_id[0]
    client.set("/large", b"x" * 100_000)
    version = client.get("/data")[1].version
    client.set("/data", b"with its version", version=version)
    assert client.get("/data")[1].version == version + 1
    client.set_acls("/multi", security.READ_ACL_UNSAFE)
    client.delete("/a/b/c/d/e/f")
    client.create("/new/with/parents", b"n", makepath=True)
    client.create("/new/acl", None, acl=[security.make_digest_acl("new", "secret", all=True)])
    multi = client.transaction()
    multi.check("/new/with", 0)
    multi.create("/new/multi", b"m")
    multi.delete("/create2")
    assert not any(isinstance(result, Exception) for result in multi.commit())
    live.create("/new/ephemeral", b"e", ephemeral=True)
    live.create("/seq/e-", b"e", ephemeral=True, sequence=True)


def take_over(data):
    # With this snapCount, Apache takes several snapshots while it is filled. A restart would also make it take one, but
    # a starting Apache server may accept a connection and never answer.
    apache = Apache(VERSION, data, "snapCount=20")
    apache.start()
    ringkeeper = Ringkeeper(RINGKEEPER, os.path.join(data, "zoo.cfg"))
    serving = apache
    try:
        first, second, closing = apache.client(), apache.client(), apache.client()
        # This Apache server does not allow znodes with a time to live.
        first_run(first, closing, with_ttl=False)
        closing.stop()
        second_run(second)
        filled = read_all(apache)
        live = [Live(first), Live(second)]
        assert len(list(pathlib.Path(data, "version-2").glob("snapshot.*"))) > 1, "only the first, empty snapshot"
        zxid_of_apache = zxid(apache)
        serving = None
        apache.crash()

        ringkeeper.start()
        serving = ringkeeper
        assert_kept(zxid(apache) == zxid_of_apache, f"{zxid(apache)}, after {zxid_of_apache}")
        for one in live:
            one.assert_it_goes_on()
        assert_same(filled, read_all(apache), "after the takeover")

        super_client = apache.client(auth=[SUPER])
        change(super_client, second)
        # When a session that Apache created ends, its ephemerals must disappear.
        ephemerals = [line.split("\t")[0] for line in filled.splitlines() if f" {first.client_id[0]} " in line]
        assert len(ephemerals) == 2, ephemerals
        first.stop()
        assert not any(map(super_client.exists, ephemerals)), ephemerals
        super_client.stop()
        changed = read_all(apache)
        live = [Live(second)]
        for end in (ringkeeper.crash, ringkeeper.stop):
            serving = None
            end()
            ringkeeper.start()
            serving = ringkeeper
            for one in live:
                one.assert_it_goes_on()
            assert_same(changed, read_all(apache), f"after {end.__name__} and start")
        print(f"Apache {VERSION}, {zxid_of_apache}: {len(filled.splitlines())} znodes taken over,",
              f"{len(changed.splitlines())} after changes and restarts")
    finally:
        if serving:
            serving.stop()


def main():
    logging.disable(logging.CRITICAL)
    data = tempfile.mkdtemp()
    try:
        take_over(data)
    except BaseException:
        print(f"kept for a look: {data}", file=sys.stderr)
        raise
    shutil.rmtree(data)
    sys.stdout.flush()
    # The open clients still try to reconnect, so the process must end at once.
    os._exit(0)


main()
