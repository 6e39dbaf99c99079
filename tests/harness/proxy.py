"""A TCP proxy on loopback, which delays data or breaks connections."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator

Ends = tuple[socket.socket, socket.socket]


def chunks(source: socket.socket, size: int = 1 << 20) -> Iterator[bytes]:
    return iter(lambda: source.recv(size), b"")


class Proxy:
    """Forwards connections from its `port` to the address `to`. Subclasses may watch or delay both directions."""

    def __init__(self, to: str) -> None:
        host, port = to.rsplit(":", 1)
        self.to = host, int(port)
        # Only for requests.
        self.delay_s = 0.0
        self.is_refusing = False
        self.lock = threading.Lock()
        self.open: set[Ends] = set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        threading.Thread(target=self._accept, daemon=True).start()

    def requests(self, client: socket.socket) -> Iterator[bytes]:
        for data in chunks(client):
            time.sleep(self.delay_s)
            yield data

    def replies(self, server: socket.socket) -> Iterator[bytes]:
        return chunks(server)

    def break_connections(self) -> int:
        """Both ends of each connection see its end. Returns the number of connections."""
        with self.lock:
            broken, self.open = self.open, set()
        for ends in broken:
            self._end(ends)
        return len(broken)

    def cut(self) -> None:
        """Also closes new connections, until `heal`."""
        self.is_refusing = True
        self.break_connections()

    def heal(self) -> None:
        self.is_refusing = False

    def _accept(self) -> None:
        while True:
            near, _ = self.listener.accept()
            with self.lock, contextlib.suppress(OSError):
                if not self.is_refusing:
                    self._connect((near, socket.create_connection(self.to)))
                    continue
            near.close()

    def _connect(self, ends: Ends) -> None:
        self.open.add(ends)
        for read, (source, target) in ((self.requests, ends), (self.replies, ends[::-1])):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._forward, args=(read, source, target, ends), daemon=True).start()

    def _forward(self, read: Callable, source: socket.socket, target: socket.socket, ends: Ends) -> None:
        with contextlib.suppress(OSError, EOFError):
            for data in read(source):
                target.sendall(data)
        with self.lock:
            self.open.discard(ends)
        self._end(ends)

    @staticmethod
    def _end(ends: Ends) -> None:
        for end in ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
