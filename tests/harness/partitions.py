"""Servers in network namespaces of their own, whose links can be cut or impaired. Needs root and iproute2.

The namespaces share a bridge with this process, so clients reach every server. A cut gives one server a wrong Ethernet
address for another, so its packets disappear silently. tests/testkit/network.rs does the same for the Rust tests.
Delay, loss and rate limits send them through this process, so they need no netem.
"""

import contextlib
import dataclasses
import heapq
import itertools
import math
import os
import random
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from servers import TIMEOUT_S, Ensemble, Server

# The last byte of this process's address.
HERE = 254
NOBODY = "02:00:00:00:ff:ff"
# The fifth byte of the Ethernet address of a frame that is to be delayed.
DELAYED = 1
ETH_P_IP = 0x800
SOL_PACKET, PACKET_VNET_HDR, SO_RCVBUFFORCE = 263, 15, 33
# With PACKET_VNET_HDR, each frame begins with a header that keeps its checksum and segmentation offloads.
VNET_HDR_BYTES = 10
FRAME_BYTES_MAX = 1 << 17
RELAY_BUFFER_BYTES = 64 << 20
# A link with a rate limit drops a frame that would wait longer for its turn.
QUEUE_S_MAX = 0.1
# How soon an idle relay notices its end.
RELAY_POLL_S = 0.05


@dataclasses.dataclass(frozen=True)
class Impairment:
    """What happens to the packets of a link, in one direction. `loss` is a probability, which `seed` applies."""

    delay_s: float = 0
    loss: float = 0
    bytes_per_s: float = math.inf
    seed: int = 0


def ip(*commands: str, namespace: str | None = None, check: bool = True) -> None:
    where = ["-netns", namespace] if namespace else []
    script = "\n".join(commands) + "\n"
    command = ["ip", *where, "-force", "-batch", "-"]
    subprocess.run(command, input=script, text=True, check=check, capture_output=not check)


def mac(number: int, kind: int = 0) -> str:
    return f"02:00:00:00:{kind:02x}:{number:02x}"


def relay(bridge: str, impairment: Impairment, ready: threading.Event, done: threading.Event) -> None:
    """Forwards the frames for delayed addresses to the real ones. The TCP windows limit the waiting frames."""
    waiting: list[tuple[float, int, bytearray]] = []
    # When each link has sent its queue, by the Ethernet addresses of its ends.
    free_at: dict[bytes, float] = {}
    choices, arrivals = random.Random(impairment.seed), itertools.count()
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as tap:
        tap.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RELAY_BUFFER_BYTES)
        tap.bind((bridge, ETH_P_IP))
        poll = select.poll()
        poll.register(tap, select.POLLIN)
        ready.set()
        while waiting or not done.is_set():
            timeout = max(waiting[0][0] - time.monotonic(), 0) if waiting else RELAY_POLL_S
            if poll.poll(timeout * 1000):
                frame, now = bytearray(tap.recv(FRAME_BYTES_MAX)), time.monotonic()
                link = bytes(frame[VNET_HDR_BYTES : VNET_HDR_BYTES + 12])
                turn = max(free_at.get(link, now), now)
                if link[4] == DELAYED and turn - now <= QUEUE_S_MAX and choices.random() >= impairment.loss:
                    frame[VNET_HDR_BYTES + 4] = 0
                    free_at[link] = turn + len(frame) / impairment.bytes_per_s
                    heapq.heappush(waiting, (free_at[link] + impairment.delay_s, next(arrivals), frame))
            while waiting and waiting[0][0] <= time.monotonic():
                tap.send(heapq.heappop(waiting)[2])


class Network:
    """Namespaces 1 to `count`. Networks that exist at the same time need different values of `key`."""

    def __init__(self, count: int, key: int | None = None) -> None:
        self.numbers = range(1, count + 1)
        self.key = os.getpid() if key is None else key
        self.bridge = f"rkp{self.key}"

    def host(self, number: int) -> str:
        # 198.18.0.0/15 is reserved for network tests (RFC 2544). The Rust tests use its other half.
        return f"198.19.{self.key % 255}.{number}"

    def namespace(self, number: int) -> str:
        return f"{self.bridge}-{number}"

    def create(self) -> None:
        bridge = self.bridge
        ip(f"link add {bridge} address {mac(HERE)} up type bridge", f"addr add {self.host(HERE)}/24 dev {bridge}")
        for number in self.numbers:
            namespace = self.namespace(number)
            peer = f"name eth0 address {mac(number)} netns {namespace}"
            ip(f"netns add {namespace}", f"link add {namespace} master {bridge} up type veth peer {peer}")
            ip("link set lo up", f"addr add {self.host(number)}/24 dev eth0", "link set eth0 up", namespace=namespace)
        self.heal()

    def remove(self) -> None:
        for name in map(self.namespace, self.numbers):
            ip(f"link delete {name}", f"netns delete {name}", check=False)
        ip(f"link delete {self.bridge}", check=False)

    def cut(self, sources: Iterable[int], targets: Iterable[int]) -> None:
        """Drops all packets from the sources to the targets."""
        commands = [self._route(target, NOBODY) for target in targets]
        for source in sources:
            ip(*commands, namespace=self.namespace(source))

    def delayed(self, round_trip_s: float) -> contextlib.AbstractContextManager[None]:
        """Delays all packets between the servers."""
        return self.impaired(self.numbers, self.numbers, Impairment(delay_s=round_trip_s / 2))

    @contextlib.contextmanager
    def impaired(self, sources: Iterable[int], targets: Collection[int], impairment: Impairment) -> Iterator[None]:
        """Impairs the links from the sources to the targets."""
        ready, done = threading.Event(), threading.Event()
        thread = threading.Thread(target=relay, args=(self.bridge, impairment, ready, done))
        ip(f"link set {self.bridge} promisc on")
        thread.start()
        try:
            assert ready.wait(TIMEOUT_S), "the relay has not started"
            for source in sources:
                routes = (self._route(other, mac(other, DELAYED)) for other in targets if other != source)
                ip(*routes, namespace=self.namespace(source))
            yield
            assert thread.is_alive(), "the relay has failed"
        finally:
            self.heal()
            done.set()
            thread.join()

    def heal(self) -> None:
        for source in self.numbers:
            others = [number for number in [*self.numbers, HERE] if number != source]
            ip(*(self._route(other, mac(other)) for other in others), namespace=self.namespace(source))

    def _route(self, target: int, address: str) -> str:
        return f"neigh replace {self.host(target)} lladdr {address} dev eth0 nud permanent"


class Member(Server):
    """A server in its namespace, with the ticks of Apache's sample."""

    tuning = ("preAllocSize=4096",)

    def __init__(self, root: Path, number: int, network: Network) -> None:
        super().__init__(root, number)
        self.network, self.namespace = network, network.namespace(number)
        self.host = self.client_host = network.host(number)

    def send(self, number: signal.Signals) -> None:
        self.process.send_signal(number)


@contextlib.contextmanager
def ensemble(root: Path, kinds: list[str], member_type: type[Member] = Member) -> Iterator[list[Member]]:
    """Runs one server of each kind. SIGTERM ends this process, after it has removed servers and namespaces."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network = Network(len(kinds))
    with contextlib.ExitStack() as stack:
        stack.callback(network.remove)
        network.create()
        members = stack.enter_context(Ensemble(root, kinds, lambda root, number: member_type(root, number, network)))
        members.wait_until_all_serve()
        yield members.servers
