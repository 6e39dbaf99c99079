"""Changes the members of mixed ensembles while they run. mixed.sh describes and runs this test."""

import os
import shutil
import sys

from kazoo.client import KazooClient
from kazoo.exceptions import (
    BadVersionError,
    ConnectionClosedError,
    ConnectionLoss,
    NewConfigNoQuorumError,
    NoAuthError,
    SessionExpiredError,
)
from kazoo.security import make_digest_acl_credential

from mixed import Load, assert_same_trees
from servers import TIMEOUT_S, Ensemble, Server, scratch_directory, wait

SUPER = make_digest_acl_credential("super", "admin")


def version_of(text):
    return int(text.rsplit("version=", 1)[1], 16)


def sorted_config(data):
    """Apache's servers differ in the order of the lines, because each writes them in the order of its own HashMap."""
    return "\n".join(sorted(data.decode().splitlines()))


class Member(Server):
    """A server that allows reconfiguration. Its `server.N` line contains the port for clients."""

    def line(self, role="participant"):
        return f"{super().line(role)};127.0.0.1:{self.client_port}"

    def settings(self, kind):
        super_user = f"DigestAuthenticationProvider.superDigest={SUPER}"
        if kind == "ringkeeper":
            return ["reconfigEnabled=true", super_user], []
        return ["reconfigEnabled=true"], [f"-Dzookeeper.{super_user}"]


class Dynamic(Ensemble):
    """Three servers. Server 3 is the first leader."""

    def __init__(self, root, kinds):
        super().__init__(root, [None] * 3, Member)
        self.root = root
        for index in (2, 0):
            self.servers[index].start(kinds[index], self.lines)
        wait("server 3 to lead", lambda: self.servers[2].mode() == "leader")
        self.servers[1].start(kinds[1], self.lines)
        self.wait_until_all_serve()

    def join(self, kind):
        """Starts a server that is not in the ensemble's configuration yet."""
        server = Member(self.root, len(self.servers) + 1)
        # The new server's configuration lists itself and the first three servers, even if one of them has left.
        lines = [other.line() for other in self.servers[:3]] + [server.line()]
        self.servers.append(server)
        server.start(kind, lines)
        wait(f"server {server.number} ({kind}) to follow", lambda: server.mode() == "follower")
        return server

    def admin(self, server):
        return server.client(auth_data=[("digest", "super:admin")])

    def reconfigure(self, through, joining=(), leaving=()):
        """A client of the server `through` changes the members. Waits until all running servers know the change."""
        before = version_of(wait(f"server {through.number} to serve", lambda: self.config_of(through)))
        admin = self.admin(through)
        try:
            joining = ",".join(server.line(role) for server, role in joining)
            leaving = ",".join(str(server.number) for server in leaving)
            text, stat = admin.reconfig(joining=joining, leaving=leaving, new_members=None)
            text = sorted_config(text)
            assert version_of(text) == stat.mzxid > before, text
        except (ConnectionLoss, ConnectionClosedError, SessionExpiredError):
            # The leader has changed, and the server closed its connections before it sent the answer.
            text = wait("a newer configuration", lambda: self.newer_config(through, before))
        finally:
            admin.stop()
            admin.close()
        for server in self.running():
            wait(f"server {server.number} ({server.kind}) to know {text}", lambda: self.config_of(server) == text)
        ours = [server for server in self.running() if server.kind == "ringkeeper"]
        copies = {wait(f"server {server.number} to serve", lambda: self.config_data_of(server)) for server in ours}
        assert len(copies) <= 1, f"ringkeeper's servers differ in the order of the lines: {copies}"
        return text

    def newer_config(self, server, before):
        text = self.config_of(server)
        return text if text and version_of(text) > before else None

    def config_of(self, server):
        data = self.config_data_of(server)
        return data and sorted_config(data)

    def config_data_of(self, server):
        client = KazooClient(f"127.0.0.1:{server.client_port}", timeout=20)
        try:
            client.start(TIMEOUT_S)
            client.sync("/")
            return client.get("/zookeeper/config")[0]
        except Exception:
            # The server does not serve clients at the moment.
            return None
        finally:
            client.stop()
            client.close()


def refusals(ensemble):
    nobody = KazooClient(f"127.0.0.1:{ensemble.servers[0].client_port}", timeout=20)
    nobody.start(TIMEOUT_S)
    admin = ensemble.admin(ensemble.servers[0])
    unknown = ",".join(f"server.{n}=127.0.0.1:{n}:2;3" for n in (21, 22, 23, 24))
    for client, error, joining, leaving, version in [
        (nobody, NoAuthError, None, "2", -1),
        (admin, BadVersionError, None, "2", 7),
        (admin, NewConfigNoQuorumError, unknown, None, -1),
    ]:
        try:
            client.reconfig(joining=joining, leaving=leaving, new_members=None, from_config=version)
            raise AssertionError(f"{joining} {leaving} was done instead of {error}")
        except error:
            pass
    for client in (nobody, admin):
        client.stop()
        client.close()


def reconfigure(root, kinds, joiners):
    """Changes an ensemble of `kinds` under load. New servers of the kinds `joiners` join it."""
    with Dynamic(root, kinds) as ensemble:
        servers = ensemble.servers
        first = ensemble.config_of(servers[0])
        assert first.endswith("version=100000000") and first == ensemble.config_of(servers[2]), first
        refusals(ensemble)
        load = Load(ensemble.addresses())
        load.start()
        new = [ensemble.join(kind) for kind in joiners]
        ensemble.reconfigure(servers[0], joining=[(server, "participant") for server in new])
        # Two servers become observers, and then voters again.
        ensemble.reconfigure(servers[1], joining=[(servers[0], "observer"), (new[0], "observer")])
        for server in (servers[0], new[0]):
            wait(f"server {server.number} to observe", lambda: server.mode() == "observer")
        ensemble.reconfigure(new[0], joining=[(servers[0], "participant"), (new[0], "participant")])
        for server in (servers[0], new[0]):
            wait(f"server {server.number} to follow", lambda: server.mode() == "follower")
        # Three leaders are removed in turn, and then join again. Both kinds lead, because no kind has four servers.
        led = []
        for _ in range(3):
            leader = ensemble.leader()
            led.append(leader.kind)
            through = next(server for server in servers if server is not leader)
            ensemble.reconfigure(through, leaving=[leader])
            wait(f"server {leader.number} to follow", lambda: leader.mode() == "follower")
            assert ensemble.leader() is not leader
        gone = [server for server in servers if f"server.{server.number}=" not in ensemble.config_of(servers[0])]
        assert len(gone) == 3, gone
        ensemble.reconfigure(servers[0], joining=[(server, "participant") for server in gone])
        leader = ensemble.leader()
        leader.stop()
        ensemble.leader()
        ensemble.wait_until_all_serve()
        load.finish()
        # A ringkeeper server that starts again with its own file still knows the last change.
        left = ensemble.reconfigure(ensemble.running()[0], leaving=[leader])
        others = ensemble.running()
        back = next((server for server in others if server.kind == "ringkeeper"), None)
        if back:
            back.stop()
            back.start("ringkeeper", None)
            wait(f"server {back.number} to serve", back.mode)
            assert ensemble.config_of(back) == left
        assert_same_trees(ensemble)
        print(f"{' '.join(kinds)} and {' '.join(joiners)}: removed leaders were {', '.join(led)}; all trees are the same")


def main():
    version, r = sys.argv[1], "ringkeeper"
    root = scratch_directory("reconfig.")
    reconfigure(os.path.join(root, "0"), [r, version, version], [r, version])
    reconfigure(os.path.join(root, "1"), [version, r, r], [r, version])
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
