"""Many idle sessions with persistent watches. They have plain sockets, because a Java client needs two threads."""

import contextlib
import struct

from servers import Server
from wire import CLOSE_SESSION, OK, Client, text

SESSIONS, WATCHES = 600, 10
SET_WATCHES2, ADD_WATCH = 105, 106
SET_WATCHES_XID, PERSISTENT_RECURSIVE = -8, 1
PATHS = [text(f"/crowd/service-{number}/providers") for number in range(WATCHES)]


class Crowd:
    """The watched znodes never change."""

    def __init__(self, server: Server) -> None:
        self.sessions = [Client(server.address()) for _ in range(SESSIONS)]
        for session in self.sessions:
            for xid, path in enumerate(PATHS, 1):
                session.request(xid, ADD_WATCH, path + struct.pack(">i", PERSISTENT_RECURSIVE))
        for session in self.sessions:
            for xid, _ in enumerate(PATHS, 1):
                assert session.reply(xid)[0] == OK

    def disconnect(self) -> None:
        for session in self.sessions:
            session.socket.close()

    def reconnect(self) -> None:
        """Restores the watches as Apache's client does, with the zxid of the last reply."""
        for session in self.sessions:
            session.connect()
        for session in self.sessions:
            session.await_handshake()
        for session in self.sessions:
            body = struct.pack(">q16xi", session.zxid, WATCHES) + b"".join(PATHS)
            session.request(SET_WATCHES_XID, SET_WATCHES2, body)
        for session in self.sessions:
            assert session.reply(SET_WATCHES_XID)[0] == OK

    def close(self) -> None:
        for session in self.sessions:
            with contextlib.suppress(OSError):
                session.request(1, CLOSE_SESSION)
        self.disconnect()
