"""Servers in network namespaces of their own, whose links can be cut or delayed. Needs root and iproute2.

The namespaces share a bridge with this process, so clients reach every server. A cut gives one server a wrong Ethernet
address for another, so its packets disappear silently. tests/testkit/network.rs does the same for the Rust tests.
A delay sends them through this process, so it needs no netem.
"""

import collections
import contextlib
import os
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from servers import Ensemble, Server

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


def ip(*commands: str, namespace: str | None = None, check: bool = True) -> None:
    where = ["-netns", namespace] if namespace else []
    script = "\n".join(commands) + "\n"
    command = ["ip", *where, "-force", "-batch", "-"]
    subprocess.run(command, input=script, text=True, check=check, capture_output=not check)


def mac(number: int, kind: int = 0) -> str:
    return f"02:00:00:00:{kind:02x}:{number:02x}"


def relay(bridge: str, delay_s: float, done: threading.Event) -> None:
    """Forwards the frames for delayed addresses to the real ones. The TCP windows limit the waiting frames."""
    waiting: collections.deque[tuple[float, bytearray]] = collections.deque()
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as tap:
        tap.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, RELAY_BUFFER_BYTES)
        tap.bind((bridge, ETH_P_IP))
        while waiting or not done.is_set():
            timeout = max(waiting[0][0] - time.monotonic(), 0) if waiting else delay_s
            if select.select([tap], [], [], timeout)[0]:
                frame = bytearray(tap.recv(FRAME_BYTES_MAX))
                if frame[VNET_HDR_BYTES + 4] == DELAYED:
                    frame[VNET_HDR_BYTES + 4] = 0
                    waiting.append((time.monotonic() + delay_s, frame))
            while waiting and waiting[0][0] <= time.monotonic():
                tap.send(waiting.popleft()[1])


class Network:
    """Namespaces 1 to `count`."""

    def __init__(self, count: int) -> None:
        self.numbers = range(1, count + 1)
        self.bridge = f"rkp{os.getpid()}"

    def host(self, number: int) -> str:
        # 198.18.0.0/15 is reserved for network tests (RFC 2544). The Rust tests use its other half.
        return f"198.19.{os.getpid() % 255}.{number}"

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

    @contextlib.contextmanager
    def delayed(self, round_trip_s: float) -> Iterator[None]:
        """Delays all packets between the servers."""
        done = threading.Event()
        thread = threading.Thread(target=relay, args=(self.bridge, round_trip_s / 2, done))
        ip(f"link set {self.bridge} promisc on")
        thread.start()
        try:
            for source in self.numbers:
                routes = (self._route(other, mac(other, DELAYED)) for other in self.numbers if other != source)
                ip(*routes, namespace=self.namespace(source))
            yield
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
