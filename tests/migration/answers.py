"""Checks that all sessions in a mixed ensemble get their answers under load, whichever server leads.

Apache's learners keep the writes and syncs of all their clients in one queue. An answer in the wrong order would block
this queue for ever. mixed.sh runs this test.
"""

import os
import shutil
import struct
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from servers import Ensemble, Server, free_port, scratch_directory, wait
from wire import CREATE, SET_DATA, SYNC, Client, create, text

SECONDS = 5
# A session that gets no answer in this time is blocked. Its timeout is longer, because it sends no pings.
PATIENCE_SECONDS = 15
WRITERS, SYNCERS = 16, 8
# After this number of requests, a session reconnects, which the leader must confirm.
REQUESTS_PER_CONNECTION = 50
EPHEMERAL = 1


def work(server, number, until):
    """One session, which waits for each answer. Returns the number of its requests."""
    client, request = Client(server.address(), PATIENCE_SECONDS), (SYNC, text("/"))
    if number < WRITERS:
        path = f"/s{server.number}-{number}"
        # An ephemeral turns a local session into a global one.
        client.do(CREATE, create(path, flags=EPHEMERAL))
        request = SET_DATA, text(path) + text("x" * 100) + struct.pack(">i", -1)
    while time.monotonic() < until:
        client.do(*request)
        if client.xid % REQUESTS_PER_CONNECTION == 0:
            client.socket.close()
            client.connect()
            client.await_handshake()
    client.close()
    return client.xid


def load(servers):
    """Returns the number of answered requests for each server."""
    until, numbers = time.monotonic() + SECONDS, range(WRITERS + SYNCERS)
    with ThreadPoolExecutor(len(servers) * len(numbers)) as pool:
        sessions = {server: [pool.submit(work, server, number, until) for number in numbers] for server in servers}
    failed = Counter(f"{server}: {it.exception()!r}" for server in servers for it in sessions[server] if it.exception())
    assert not failed, f"not everybody is answered: {failed}"
    return [sum(it.result() for it in sessions[server]) for server in servers]


class Member(Server):
    """Servers 1 to 3 vote, and server 4 observes. With `port`, server 4 learns from a follower, not from the leader."""

    def __init__(self, root, number, port):
        super().__init__(root, number)
        # All servers use the same port, so each of them needs its own address.
        self.host, self.port = f"127.0.0.{20 + number}", port

    def settings(self, kind):
        observing = ["peerType=observer"] if self.number == 4 else []
        masters = [f"observerMasterPort={self.port}"] if self.port else []
        return observing + masters + ["localSessionsEnabled=true", "localSessionsUpgradingEnabled=true"], []


def answered(root, kinds, masters):
    port = free_port() if masters else None
    with Ensemble(root, [None] * 4, lambda root, number: Member(root, number, port), observers=1) as ensemble:
        # Servers 3 and 1 start first. Server 3 then leads, because it has the larger number.
        for index in (2, 0, 1, 3):
            ensemble.servers[index].start(kinds[index], ensemble.lines)
            if index == 0:
                wait("server 3 to lead", lambda: ensemble.servers[2].mode() == "leader")
        ensemble.wait_until_all_serve()
        requests = load(ensemble.servers)
        behind = "a follower" if masters else "the leader"
        told = ", ".join(f"{kind} {number}" for kind, number in zip(kinds, requests))
        print(f"{kinds[2]} leads, the fourth observes {behind}: everybody is answered ({told} requests)")


def main():
    version, r = sys.argv[1], "ringkeeper"
    root = scratch_directory("answers.")
    for index, (kinds, masters) in enumerate([
        ([version, version, r, version], False),
        ([version, version, r, version], True),
        ([r, r, r, version], True),
        ([r, r, version, r], False),
    ]):
        answered(os.path.join(root, str(index)), kinds, masters)
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
