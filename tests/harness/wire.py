"""A client that speaks ZooKeeper's protocol itself, for what libraries cannot send. It has no thread and never pings."""

import socket
import struct
from collections.abc import Iterator

CREATE, DELETE, EXISTS, GET_DATA, SET_DATA, SYNC, CHECK, MULTI, CLOSE_SESSION = 1, 2, 3, 4, 5, 9, 13, 14, -11
OK, UNIMPLEMENTED, NO_NODE, NODE_EXISTS = 0, -6, -101, -110
# The longest that Apache's sample configuration allows.
SESSION_TIMEOUT_MS = 40_000
STAT = struct.Struct(">qqqqiiiqiiq")
STAT_FIELDS = (
    "czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion", "owner", "length", "children", "pzxid"
)


def text(value: str | bytes) -> bytes:
    value = value.encode() if isinstance(value, str) else value
    return struct.pack(">i", len(value)) + value


def acl(*entries: tuple[int, str, str]) -> bytes:
    packed = [struct.pack(">i", perms) + text(scheme) + text(name) for perms, scheme, name in entries]
    return struct.pack(">i", len(packed)) + b"".join(packed)


OPEN = acl((31, "world", "anyone"))


def create(path: str, data: str = "", flags: int = 0, acls: bytes = OPEN) -> bytes:
    return text(path) + text(data) + acls + struct.pack(">i", flags)


def multi(*parts: tuple[int, bytes]) -> bytes:
    return b"".join(struct.pack(">ibi", op, 0, -1) + body for op, body in parts) + struct.pack(">ibi", -1, 1, -1)


def read_frame(source: socket.socket) -> bytes:
    def exactly(length: int) -> bytes:
        data = b""
        while len(data) < length:
            if not (more := source.recv(length - len(data))):
                raise EOFError("the connection is closed")
            data += more
        return data

    return exactly(struct.unpack(">i", exactly(4))[0])


class Answer:
    """The rest of an answer. The tests read all of it."""

    def __init__(self, data: bytes) -> None:
        self.data, self.at = data, 0

    def take(self, length: int) -> bytes:
        taken = self.data[self.at : self.at + length]
        assert len(taken) == length, f"{length - len(taken)} bytes are missing"
        self.at += length
        return taken

    def int(self) -> int:
        return struct.unpack(">i", self.take(4))[0]

    def text(self) -> str:
        return self.take(self.int()).decode()

    def texts(self) -> list[str]:
        return [self.text() for _ in range(self.int())]

    def stat(self) -> dict[str, int]:
        return dict(zip(STAT_FIELDS, STAT.unpack(self.take(STAT.size)), strict=True))

    def stats(self) -> list[dict[str, int]]:
        return [self.stat() for _ in range(self.int())]

    def ends(self) -> None:
        rest = self.data[self.at :]
        assert not rest, f"{len(rest)} bytes too many: {rest[:40]!r}"


class Client:
    """A new session at HOST:PORT. Each read waits for at most `timeout_s`."""

    def __init__(self, server: str, timeout_s: float = 60, session_timeout_ms: int = SESSION_TIMEOUT_MS) -> None:
        host, port = server.rsplit(":", 1)
        self.address, self.timeout_s, self.session_timeout_ms = (host, int(port)), timeout_s, session_timeout_ms
        self.id, self.password, self.xid, self.zxid = 0, bytes(16), 0, 0
        self.events: list[tuple[int, str]] = []
        self.connect()
        self.await_handshake()

    def connect(self) -> None:
        """Opens a connection for this session. `await_handshake` must follow."""
        self.socket = socket.create_connection(self.address, self.timeout_s)
        self.send(struct.pack(">iqiq", 0, self.zxid, self.session_timeout_ms, self.id) + text(self.password) + b"\0")

    def await_handshake(self) -> None:
        version, timeout_ms, session, self.password = struct.unpack_from(">iiq4x16s", self.receive())
        assert version == 0, f"version {version} of the protocol"
        assert timeout_ms > 0 and session and self.id in (0, session), f"session {self.id:x} has become {session:x}"
        self.id = session

    def send(self, frame: bytes) -> None:
        self.socket.sendall(text(frame))

    def receive(self) -> bytes:
        return read_frame(self.socket)

    def request(self, xid: int, op: int, body: bytes = b"") -> None:
        self.send(struct.pack(">ii", xid, op) + body)

    def reply(self, xid: int) -> tuple[int, Answer]:
        """The error code and the body of the next reply. Keeps the events that come before it."""
        while True:
            answer = Answer(self.receive())
            found, zxid, error = struct.unpack(">iqi", answer.take(16))
            if found == xid:
                self.zxid = max(self.zxid, zxid)
                return error, Answer(answer.data[16:])
            assert found == -1, f"a reply to request {found}, not {xid}"
            kind, _ = answer.int(), answer.int()
            self.events.append((kind, answer.text()))

    def ask(self, op: int, body: bytes) -> tuple[int, Answer]:
        self.xid += 1
        self.request(self.xid, op, body)
        return self.reply(self.xid)

    def do(self, op: int, body: bytes, error: int = OK) -> Answer:
        """Sends a request that has this result."""
        found, answer = self.ask(op, body)
        assert found == error, f"error {found}, not {error}"
        if error != OK:
            answer.ends()
        return answer

    def several(self, op: int, *parts: tuple[int, bytes]) -> Iterator[tuple[int, int, Answer]]:
        """Sends a multi or multiRead. Yields the opcode and error of each part, with the answer from its body on."""
        answer = self.do(op, multi(*parts))
        for _ in parts:
            part, done, error = struct.unpack(">ibi", answer.take(9))
            assert not done
            yield part, error, answer
        assert struct.unpack(">ibi", answer.take(9)) == (-1, 1, -1)
        answer.ends()

    def close(self) -> None:
        self.do(CLOSE_SESSION, b"")
        self.socket.close()
