"""Writes with kazoo, and counts what it loses. leader_kills.py describes input and output."""

import logging
import os
import select
import sys
import time

from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import KazooException

logging.disable(logging.CRITICAL)
lost = 0


def listen(state: str) -> None:
    global lost
    lost += state != KazooState.CONNECTED


client = KazooClient(sys.argv[1], timeout=20)
client.start(60)
client.add_listener(listen)
client.create(sys.argv[2])
print(f"{client.client_id[0] & (1 << 64) - 1:#x}", flush=True)
writes, failed, longest, answered = 0, 0, 0.0, time.monotonic()
while not select.select([sys.stdin], [], [], 0.002)[0]:
    try:
        client.set(sys.argv[2], b"")
        now = time.monotonic()
        writes, longest, answered = writes + 1, max(longest, now - answered), now
    except KazooException:
        failed += 1
print(writes, failed, lost, int(1000 * longest), flush=True)
os._exit(0)
