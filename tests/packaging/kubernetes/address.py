"""The address of a pod, which somebody dials until it is gone."""

import socket
import threading
import time


class Address(threading.Thread):
    """Measures for how long a pod's address refuses connections after its server has ended."""

    def __init__(self, host: str, port: int = 2181) -> None:
        super().__init__(daemon=True)
        self.address = (host, port)
        self.refused_since = 0.0
        self.refused_seconds = 0.0
        self.start()

    def run(self) -> None:
        while True:
            now = time.monotonic()
            try:
                socket.create_connection(self.address, timeout=1).close()
                self.refused_since = 0.0
            except ConnectionRefusedError:
                self.refused_since = self.refused_since or now
                self.refused_seconds = now - self.refused_since
            except OSError:
                if self.refused_seconds:
                    return
            time.sleep(0.1)
