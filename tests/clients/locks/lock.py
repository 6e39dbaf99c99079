"""A contender for kazoo's Lock. locks.py describes its arguments and its output."""

import logging
import os
import sys
import threading
import time

from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import KazooException


def contend(address, timeout_s):
    """Waits for the lock, and holds it until the connection is lost."""
    client = KazooClient(address, timeout=timeout_s, connection_retry={"max_tries": -1, "max_delay": 0.2})
    lock = client.Lock("/lock")
    mutex, lost, held = threading.Lock(), threading.Event(), threading.Event()

    def changed(state):
        with mutex:
            if state != KazooState.CONNECTED and not lost.is_set():
                if held.is_set():
                    print("stops", time.monotonic_ns(), flush=True)
                lost.set()

    def acquire():
        try:
            acquired = lock.acquire()
        except KazooException:
            acquired = False
        with mutex:
            if acquired and not lost.is_set():
                held.set()
                print("holds", time.monotonic_ns(), flush=True)
            else:
                lost.set()

    client.add_listener(changed)
    client.start(timeout=3600)
    threading.Thread(target=acquire, daemon=True).start()
    lost.wait()
    lock.cancel()
    client.stop()
    client.close()


def main():
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0)), daemon=True).start()
    while True:
        contend(sys.argv[1], int(sys.argv[2]) / 1000)


if __name__ == "__main__":
    main()
