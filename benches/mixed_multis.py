"""Multis with checks, ephemerals, ACLs and failures, on paths of nine levels.

Each has a check, a set, an ephemeral with its own ACL, a sequential create, and the delete of an earlier ephemeral.
Each tenth fails at its last part. The requests are encoded in advance, so that Python can saturate a server.
"""

import itertools
import selectors
import struct
import time
import uuid

from callgrind import is_refusal, multi, request, write
from harness import fail
from wire import CHECK, CREATE, DELETE, SET_DATA, Client, acl

CONNECTIONS, OUTSTANDING, REPLICAS, DATA_BYTES = 32, 16, 128, 200
EPHEMERAL, SEQUENTIAL = 1, 2
FAILURE_INTERVAL = 10
# The length of a cycle is a multiple of this. Then the ephemeral of a failed multi is what another one fails to delete.
CYCLE_STEP = 2 * FAILURE_INTERVAL * OUTSTANDING
ACL = acl((1, "world", "anyone"), (31, "ip", "127.0.0.1"))
RECEIVE_BYTES = 1 << 16


def fails(number: int) -> bool:
    return number % FAILURE_INTERVAL == 0


class Writer:
    """A session that repeats a cycle of multis. It owns the ephemerals of half a cycle."""

    def __init__(self, client: Client, table: str, index: int, cycle: int) -> None:
        def path(name: str, number: int) -> str:
            return f"{table}/replica-{(index + number * 37) % REPLICAS}/parts/{name}_{index}_{number}_"

        def ephemeral(number: int) -> bytes:
            return request(CREATE, path("lock", number), DATA_BYTES, ACL, EPHEMERAL)

        def mixed(number: int) -> bytes:
            return multi([
                request(CHECK, path("all", cycle - 1 - number)),
                request(SET_DATA, path("all", number), DATA_BYTES),
                ephemeral(number),
                request(CREATE, path("log", number), DATA_BYTES, flags=SEQUENTIAL),
                request(DELETE, path("lock", (number + cycle // 2) % cycle)),
            ])

        first = [request(CREATE, path("all", number), DATA_BYTES) for number in range(cycle)]
        first += [ephemeral(number) for number in range(cycle // 2, cycle) if not fails(number)]
        write([client], len(first), first)
        self.client, self.multis = client, itertools.cycle([mixed(number) for number in range(cycle)])
        self.input, self.sent, self.answered = b"", 0, 0

    def send(self) -> None:
        """Fills the window."""
        count = self.answered + OUTSTANDING - self.sent
        self.client.socket.sendall(b"".join(itertools.islice(self.multis, count)))
        self.sent += count

    def receive(self) -> None:
        """Reads once, and checks the complete replies."""
        data, at = self.input + (self.client.socket.recv(RECEIVE_BYTES) or fail("a connection was closed")), 0
        while at + 4 <= len(data) and (end := at + 4 + struct.unpack_from(">i", data, at)[0]) <= len(data):
            if is_refusal(data[at + 4 : end]) != fails(self.answered):
                fail("a multi has the wrong result")
            at, self.answered = end, self.answered + 1
        self.input = data[at:]

    def drain(self) -> None:
        while self.answered < self.sent:
            self.receive()


def prepare(addresses: list[str], cycle: int = 3 * CYCLE_STEP) -> list[Writer]:
    """Creates a new table, and the sessions that write to it."""
    clients = [Client(addresses[index % len(addresses)]) for index in range(CONNECTIONS)]
    names = [f"/mixed-{clients[0].id:016x}", "/cluster-main", "/tables", f"/{uuid.UUID(int=0)}", "/shard-01", "/replicas"]
    table = "".join(names)
    below = [f"{table}/replica-{number}{end}" for number in range(REPLICAS) for end in ("", "/parts")]
    parents = [request(CREATE, path, 0) for path in [*itertools.accumulate(names), *below]]
    write(clients[:1], len(parents), parents)
    return [Writer(client, table, index, cycle) for index, client in enumerate(clients)]


def saturate(writers: list[Writer], seconds: float) -> float:
    """Keeps all windows full. Returns the multis per second."""
    began, before = time.monotonic(), sum(writer.answered for writer in writers)
    with selectors.DefaultSelector() as selector:
        for writer in writers:
            selector.register(writer.client.socket, selectors.EVENT_READ, writer)
            writer.send()
        while time.monotonic() < began + seconds:
            for key, _ in selector.select(seconds):
                key.data.receive()
                key.data.send()
    for writer in writers:
        writer.drain()
    return (sum(writer.answered for writer in writers) - before) / (time.monotonic() - began)
