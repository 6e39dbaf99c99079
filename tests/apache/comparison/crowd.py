"""Many idle sessions with persistent watches. They have plain sockets, because a Java client needs two threads."""

import contextlib
import socket
import struct

from servers import TIMEOUT_S, Server

SESSIONS, WATCHES = 600, 10
# The longest that Apache's sample configuration allows. These sessions never ping.
SESSION_TIMEOUT_MS = 40_000
CLOSE_SESSION, SET_WATCHES2, ADD_WATCH = -11, 105, 106
SET_WATCHES_XID, PERSISTENT_RECURSIVE = -8, 1


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


PATHS = [sized(f"/crowd/service-{number}/providers".encode()) for number in range(WATCHES)]


class Session:
    def __init__(self, server: Server) -> None:
        self.server, self.id, self.password, self.zxid = server, 0, bytes(16), 0

    def connect(self) -> None:
        self.socket = socket.create_connection((self.server.client_host, self.server.client_port), TIMEOUT_S)
        self.input = self.socket.makefile("rb")
        handshake = struct.pack(">iqiq", 0, self.zxid, SESSION_TIMEOUT_MS, self.id) + sized(self.password) + b"\0"
        self.socket.sendall(sized(handshake))

    def await_handshake(self) -> None:
        _, timeout_ms, self.id, self.password = struct.unpack_from(">iiq4x16s", self._frame())
        assert timeout_ms > 0, "a session of the crowd has expired"

    def send(self, xid: int, operation: int, body: bytes = b"") -> None:
        self.socket.sendall(sized(struct.pack(">ii", xid, operation) + body))

    def await_reply(self) -> None:
        _, self.zxid, error = struct.unpack_from(">iqi", self._frame())
        assert error == 0, f"a request of the crowd got error {error}"

    def disconnect(self) -> None:
        self.input.close()
        self.socket.close()

    def _frame(self) -> bytes:
        length = self.input.read(4)
        assert length, "a connection of the crowd was closed"
        return self.input.read(int.from_bytes(length))


class Crowd:
    """The watched znodes never change."""

    def __init__(self, server: Server) -> None:
        self.sessions = [Session(server) for _ in range(SESSIONS)]
        self._connect()
        for session in self.sessions:
            for xid, path in enumerate(PATHS, 1):
                session.send(xid, ADD_WATCH, path + struct.pack(">i", PERSISTENT_RECURSIVE))
        for session in self.sessions:
            for _ in PATHS:
                session.await_reply()

    def disconnect(self) -> None:
        for session in self.sessions:
            session.disconnect()

    def reconnect(self) -> None:
        """Restores the watches as Apache's client does, with the zxid of the last reply."""
        self._connect()
        for session in self.sessions:
            body = struct.pack(">q16xi", session.zxid, WATCHES) + b"".join(PATHS)
            session.send(SET_WATCHES_XID, SET_WATCHES2, body)
        for session in self.sessions:
            session.await_reply()

    def close(self) -> None:
        for session in self.sessions:
            with contextlib.suppress(OSError):
                session.send(1, CLOSE_SESSION)
        self.disconnect()

    def _connect(self) -> None:
        for session in self.sessions:
            session.connect()
        for session in self.sessions:
            session.await_handshake()
