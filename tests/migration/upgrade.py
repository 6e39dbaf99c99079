"""Upgrades an ensemble by a rolling restart under load, and goes back. upgrade.sh describes and runs this."""

import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from lost import assert_kept
from partitions import ensemble
from servers import Server, leader_of, wait

WRITERS = 6
# Writes of one client that are in flight together.
BATCH = 10
# So many writes of each client show that the ensemble serves.
WRITES_MIN = 100


def connect(addresses):
    client = KazooClient(addresses, timeout=30, connection_retry={"max_tries": -1, "max_delay": 0.1})
    client.start(60)
    return client


class Writer(threading.Thread):
    """Creates sequential znodes whose names begin with a counter, and never repeats a write."""

    def __init__(self, members, number):
        super().__init__(daemon=True)
        self.client, self.path = connect(",".join(member.address() for member in members)), f"/writer-{number}"
        self.client.create(self.path)
        self.client.create(f"{self.path}-alive", ephemeral=True)
        self.acknowledged, self.sent, self.done = set(), 0, threading.Event()
        self.start()

    def run(self):
        while not self.done.wait(0.1):
            counters = range(self.sent, self.sent + BATCH)
            self.sent += BATCH
            for reply in [self.client.create_async(f"{self.path}/{it}-", sequence=True) for it in counters]:
                try:
                    self.acknowledged.add(reply.get().rpartition("/")[2])
                except ConnectionLoss:
                    pass

    def check(self, client):
        names = client.get_children(self.path)
        assert_kept(self.acknowledged <= set(names), f"{self.path} lacks acknowledged writes")
        counters = [int(name.partition("-")[0]) for name in sorted(names, key=lambda name: name[-10:])]
        assert_kept(counters == sorted(set(counters)), f"{self.path} has repeated or reordered writes")
        assert_kept(client.exists(f"{self.path}-alive") is not None, f"the session of {self.path} has expired")


class Backup:
    """The backup of one member, which the tool of that member's current release continues."""

    def __init__(self, root, member):
        self.root, self.directory, self.member = root, root / "backup", member
        # For the last zxid of each run: the znodes that were acknowledged before it, by parent.
        self.states = {}

    def take(self, writers):
        acknowledged = {writer.path: set(writer.acknowledged) for writer in writers}
        # The session's start and end are writes, so the member has then flushed all earlier ones.
        connect(self.member.address()).stop()
        command = [f"{self.member.kind}-snapshot", "backup", "-o", self.directory, self.member.data]
        self.states[re.search(r"checked, up to (\w+)", subprocess.check_output(command, text=True))[1]] = acknowledged

    def check(self, program):
        for zxid, acknowledged in self.states.items():
            server = Server(self.root / zxid)
            subprocess.check_call([f"{program}-snapshot", "restore", "--at", zxid, "-o", server.data, self.directory])
            with server.start(program):
                client = server.client()
                for path, names in acknowledged.items():
                    assert_kept(names <= set(client.get_children(path)), f"the backup lacks writes at {zxid}")
                client.stop()


def main():
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    released, new = os.path.abspath(sys.argv[1]), os.environ["RINGKEEPER"]
    root = Path(tempfile.mkdtemp(prefix="upgrade.", dir=f"{os.environ['PEERS_DIR']}/tmp"))
    print(f"the logs are in {root}")
    with ensemble(root, [released] * 3) as members:
        writers = [Writer(members, number) for number in range(WRITERS)]

        def wait_for_writes():
            for writer, goal in [(it, len(it.acknowledged) + WRITES_MIN) for it in writers]:
                wait(f"writes of {writer.path}", lambda it=writer, goal=goal: len(it.acknowledged) >= goal)

        def restart(member, how):
            wait_for_writes()
            member.stop(how)
            wait_for_writes()
            member.restart()
            return leader_of(members)

        backup = Backup(root, members[0])
        wait_for_writes()
        backup.take(writers)
        for program in (new, released):
            for member in members:
                member.kind = program
                # Each mixture of releases also gets a failover.
                leader = restart(restart(member, signal.SIGTERM), signal.SIGKILL)
                print(f"server {member.number} is {'new' if program is new else 'released'}, {leader.number} leads")
                backup.take(writers)
        for writer in writers:
            writer.done.set()
            writer.join()
        for member in members:
            client = connect(member.address())
            client.sync("/")
            for writer in writers:
                writer.check(client)
            client.stop()
        count = sum(len(writer.acknowledged) for writer in writers)
        print(f"{count} acknowledged writes are on all servers, once and in order")
    backup.check(new)
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
