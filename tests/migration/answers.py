"""Checks that all sessions in a mixed ensemble get their answers under load, whichever server leads.

Apache's learners keep the writes and syncs of all their clients in one queue. An answer in the wrong order would block
this queue for ever. mixed.sh runs this test.
"""

import asyncio
import os
import shutil
import struct
import sys
import time

from servers import Ensemble, Server, free_port, scratch_directory, wait

SECONDS = 5
# A session that gets no answer in PATIENCE_SECONDS is blocked. TIMEOUT_MS is longer, because a waiting session sends no
# pings and would expire.
PATIENCE_SECONDS, TIMEOUT_MS = 15, 20_000
WRITERS, SYNCERS = 16, 8
# After this number of requests, a session reconnects, which the leader must confirm.
REQUESTS_PER_CONNECTION = 50
CREATE, SET, SYNC, CLOSE = 1, 5, 9, -11
NODE_EXISTS = -110
EPHEMERAL = 1


def buffer(data):
    return struct.pack(">i", len(data)) + data


OPEN_ACL = struct.pack(">ii", 1, 31) + buffer(b"world") + buffer(b"anyone")


class Session:
    """A session that waits for each answer before it sends the next request."""

    def __init__(self, port):
        self.port, self.id, self.password, self.xid, self.asked = port, 0, bytes(16), 0, None

    async def connect(self):
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.writer.write(buffer(struct.pack(">iqiq", 0, 0, TIMEOUT_MS, self.id) + buffer(self.password) + b"\0"))
        _, _, session, length = struct.unpack(">iiqi", (await self.answer("a session"))[:20])
        assert session and self.id in (0, session), f"session {self.id:x} has become {session:x}"
        if not self.id:
            self.id, self.password = session, self.frame[20 : 20 + length]

    async def answer(self, what):
        self.asked = what
        async with asyncio.timeout(PATIENCE_SECONDS):
            (length,) = struct.unpack(">i", await self.reader.readexactly(4))
            self.frame = await self.reader.readexactly(length)
        return self.frame

    async def ask(self, op, body=b""):
        self.xid += 1
        self.writer.write(buffer(struct.pack(">ii", self.xid, op) + body))
        xid, _, error = struct.unpack(">iqi", (await self.answer(f"operation {op}"))[:16])
        assert xid == self.xid and error in (0, NODE_EXISTS), (xid, self.xid, op, error)

    async def work(self, op, path, until):
        await self.connect()
        if op == SET:
            # An ephemeral turns a local session into a global one.
            await self.ask(CREATE, buffer(path) + buffer(b"") + OPEN_ACL + struct.pack(">i", EPHEMERAL))
        while time.monotonic() < until:
            await self.ask(op, buffer(path) + (buffer(b"x" * 100) + struct.pack(">i", -1) if op == SET else b""))
            if self.xid % REQUESTS_PER_CONNECTION == 0:
                self.writer.close()
                await self.connect()
        await self.ask(CLOSE)
        self.writer.close()


async def load(servers):
    """Returns the number of answered requests for each server. Prints the sessions that fail, and then raises."""
    until = time.monotonic() + SECONDS
    sessions = []
    for server in servers:
        for number in range(WRITERS + SYNCERS):
            op = SET if number < WRITERS else SYNC
            session = Session(server.client_port)
            path = f"/s{server.number}-{number}" if op == SET else "/"
            sessions.append((server, session, session.work(op, path.encode(), until)))
    ends = await asyncio.gather(*(work for _, _, work in sessions), return_exceptions=True)
    failed = {}
    for (server, session, _), end in zip(sessions, ends):
        if end:
            failed.setdefault((server.number, server.kind, session.asked, repr(end)), []).append(session)
    for (number, kind, asked, end), those in failed.items():
        print(f"{len(those)} sessions at server {number} ({kind}) have asked for {asked}, and get {end}")
    assert not failed, "not everybody is answered"
    return [sum(session.xid for of, session, _ in sessions if of is server) for server in servers]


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
        requests = asyncio.run(load(ensemble.servers))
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
