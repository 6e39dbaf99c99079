"""A proxy for a port on loopback, which delays data or breaks connections."""

import contextlib
import socket
import threading
import time


class Proxy:
    """Forwards connections from its `port` to another one.

    It delays what it forwards by `delay_s`, but not the answers.
    """

    def __init__(self, to: int) -> None:
        self.to = to
        self.delay_s = 0.0
        self.open: set[tuple[socket.socket, socket.socket]] = set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def break_connections(self) -> int:
        """Both ends of each connection see its end. Returns the number of connections."""
        broken, self.open = self.open, set()
        for ends in broken:
            self._end(ends)
        return len(broken)

    def _accept(self) -> None:
        while True:
            near, _ = self.listener.accept()
            try:
                far = socket.create_connection(("127.0.0.1", self.to))
            except OSError:
                near.close()
                continue
            ends = near, far
            self.open.add(ends)
            for is_late in (True, False):
                threading.Thread(
                    target=self._forward, args=(ends, is_late), daemon=True
                ).start()

    def _forward(
        self, ends: tuple[socket.socket, socket.socket], is_late: bool
    ) -> None:
        source, target = ends if is_late else ends[::-1]
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                time.sleep(self.delay_s if is_late else 0)
                target.sendall(data)
        self.open.discard(ends)
        self._end(ends)

    @staticmethod
    def _end(ends: tuple[socket.socket, socket.socket]) -> None:
        for end in ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
