"""Replaces three servers of Apache 3.10 by ringkeeper and back, one by one, while clients write. mixed.sh runs it.

Both kinds get the same zoo.cfg, with the settings that 3.10 has added: other stores for each direction of TLS, a secure
client port in the server lines, and a purge interval with a unit. Both must trust the same clients, and show the same
members.
"""

import contextlib
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar

from mixed import JavaLoad, Load, assert_same_digests, assert_same_trees
from secured import STORES, stores
from servers import HERE, RINGKEEPER, Ensemble, Server, free_port, scratch_directory, wait

VERSION = "3.10"
# `other-ca` has signed the first certificate, and `ca` the second. They have the same subject.
TRUSTED, UNTRUSTED = STORES / "stranger.pem", STORES / "bob.pem"
SETTINGS = [
    *stores("ssl"),
    f"ssl.server.trustStore.location={STORES / 'other-ca.pem'}",
    "sslQuorum=true",
    *stores("ssl.quorum"),
    f"ssl.quorum.server.trustStore.location={STORES / 'other-ca.pem'}",
    f"ssl.quorum.client.keyStore.location={TRUSTED}",
    # That certificate has no host name.
    "ssl.quorum.clientHostnameVerification=false",
    "autopurge.purgeInterval=30m",
]


class Member(Server):
    """Its first start writes zoo.cfg. All later ones, of either kind, only read it."""

    options: ClassVar = {
        "use_ssl": True,
        "ca": str(STORES / "ca.pem"),
        "certfile": str(TRUSTED),
        "keyfile": str(TRUSTED),
    }

    def __init__(self, root: str, number: int):
        super().__init__(root, number)
        self.secure_port = free_port()

    def line(self, role: str = "participant") -> str:
        return f"{super().line(role)};127.0.0.1:{self.client_port};127.0.0.1:{self.secure_port}"

    def address(self) -> str:
        return f"localhost:{self.secure_port}"

    def command(self) -> Sequence[str | Path]:
        config = self.data / "zoo.cfg"
        if not config.exists():
            return super().command()
        if self.kind == "ringkeeper":
            return [RINGKEEPER, "start-foreground", config]
        class_path = subprocess.check_output([HERE / "apache.sh", "classpath", self.kind], text=True).strip()
        return ["java", "-Xmx256m", "-cp", class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain", config]

    def run(self, *words: str) -> None:
        done = subprocess.run([RINGKEEPER, *words, self.data / "zoo.cfg"], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done

    def accepts(self, certificate: Path) -> bool:
        # The default context also demands extensions that the golden certificates lack.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(STORES / "ca.pem")
        context.load_cert_chain(certificate)
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.secure_port), 20) as plain:
            client = context.wrap_socket(plain, server_hostname="localhost")
            client.sendall(b"ruok")
            return client.recv(4) == b"imok"
        return False

    def state(self) -> tuple[bytes, list[str]]:
        """What must not depend on the kind: zoo.cfg, and the members in `conf`."""
        assert self.accepts(TRUSTED) and not self.accepts(UNTRUSTED), f"{self} trusts the wrong CA"
        members = sorted(line for line in self.word("conf", 20).splitlines() if line.startswith("server."))
        assert self.line() in members, members
        return (self.data / "zoo.cfg").read_bytes(), members


def replace(ensemble: Ensemble, server: Member, kind: str, load: Load) -> None:
    before = server.state()
    server.stop(signal.SIGTERM)
    if kind == VERSION:
        server.run("prepare-apache")
    else:
        server.run("check-config", "--strict")
    server.start(kind, ensemble.lines)
    leader, writes = ensemble.wait_until_all_serve(), len(load.acknowledged)
    wait("writes", lambda: len(load.acknowledged) > writes + 50)
    assert server.state() == before
    print(" ".join(it.kind for it in ensemble.servers), "led by", leader.kind, flush=True)


def main() -> None:
    root = scratch_directory("settings-3.10.")
    with Ensemble(root, [VERSION] * 3, Member, settings=SETTINGS) as ensemble, contextlib.ExitStack() as at_end:
        ensemble.wait_until_all_serve()
        load = Load(ensemble.addresses(), **Member.options)
        load.start()
        flags = ["client.secure=true", *stores("ssl"), f"ssl.client.keyStore.location={TRUSTED}"]
        flags.append("clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty")
        java = JavaLoad(root, ensemble.addresses(), [f"-Dzookeeper.{flag}" for flag in flags])
        at_end.callback(java.kill)
        for kind in "ringkeeper", VERSION:
            for server in ensemble.servers:
                replace(ensemble, server, kind, load)
        load.finish()
        said = java.finish()
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"the settings of {VERSION}: {len(load.acknowledged)} acknowledged writes, none lost; {said}")
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
