"""Replaces the servers of a live ensemble of Apache 3.4 to 3.7 by ringkeeper, one by one, and goes back.

    tests/harness/python tests/migration/old_releases.py [--plain] [RELEASE...]

  RELEASE   3.4, 3.5, 3.6 or 3.7. The default is all of them
  --plain   without SASL, TLS and dynamic reconfiguration. By default, the servers use all that their release has

Both kinds of servers use the same directory and the same zoo.cfg. The tree has 100,000 znodes, and clients write all
the time. With both kinds in the ensemble:
- each kind leads, and is killed;
- under each leader, a server of the other kind starts with an empty disk;
- clients send each kind of write that the release has to each server, and newer ones beside 3.4, which must fail;
- a member becomes an observer, and a participant again.
No acknowledged write and no session may be lost, and all servers must have the same tree.
"""

import argparse
import contextlib
import logging
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import wire
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from kazoo.security import make_acl, make_digest_acl
from lost import assert_kept
from reconfig import SUPER
from secured import stores, write_passwords
from servers import DEFAULTS, HERE, RINGKEEPER, Server, leader_of, scratch_directory, wait
from upgrade import Writer

RELEASES = ("3.4", "3.5", "3.6", "3.7")
OURS = "ringkeeper"
DIRECTORIES, CHILDREN = 100, 1000
# Of the children in the large tree, all names are compared, and of each such one also data, ACL and Stat.
SAMPLE_STEP = 200
# So many writes of each client show that the ensemble serves.
WRITES_MIN = 20
ELECTIONS_MAX = 6
CREATE2, CREATE_CONTAINER, CONTAINER = 15, 19, 4


class Member(Server):
    """All kinds of servers share one zoo.cfg, which they may rewrite, and the same Java options."""

    def command(self) -> list:
        flags = [f"-Djava.security.auth.login.config={self.root}/jaas.conf"]
        flags += [f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER}"]
        if self.kind == OURS:
            return ["env", f"SERVER_JVMFLAGS={' '.join(flags)}", RINGKEEPER, "start-foreground", self.config]
        class_path = subprocess.check_output([HERE / "apache.sh", "classpath", self.kind], text=True).strip()
        flags += ["-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dzookeeper.jmx.log4j.disable=true"]
        return ["java", *flags, "-cp", class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.config]

    def become(self, kind: str, how: signal.Signals) -> None:
        """The steps of docs/moving.md."""
        self.stop(how)
        self.kind = OURS
        tool = [*self.command()[:-2], "check-config" if kind == OURS else "prepare-apache", self.config]
        done = subprocess.run(tool, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{tool[-2]}: {done.stdout}{done.stderr}"
        self.start(kind)


@contextlib.contextmanager
def session(member: Member) -> Iterator[KazooClient]:
    client = member.client(timeout=30, auth_data=[("digest", "super:admin")])
    try:
        yield client
    finally:
        client.stop()
        client.close()


def fill(member: Member) -> None:
    with session(member) as client:
        client.create("/app/größe", bytes(900_000), makepath=True)
        client.create("/app/null", None)
        client.create("/app/secret", b"x", [make_digest_acl("user", "password", all=True)])
        client.create("/zookeeper/quota/app/zookeeper_limits", b"count=99999,bytes=-1", makepath=True)
        client.create("/zookeeper/quota/app/zookeeper_stats", b"count=0,bytes=0")
        client.create("/large")
        for directory in range(DIRECTORIES):
            multi = client.transaction()
            multi.create(f"/large/{directory}")
            for child in range(CHILDREN):
                multi.create(f"/large/{directory}/{child}", b"%0100d" % child)
            assert all(isinstance(result, str) for result in multi.commit())


def tree_of(member: Member) -> dict[str, tuple]:
    """The znodes that the writers do not change."""
    found, paths = {}, ["/app", "/large"]
    with session(member) as client:
        client.sync("/")
        while paths:
            reads = client.get_async, client.get_acls_async, client.get_children_async
            asked = [(path, *(read(path) for read in reads)) for path in paths]
            paths = []
            for path, data, acls, children in asked:
                names = sorted(children.get())
                found[path] = data.get(), acls.get()[0], names
                paths += [f"{path}/{name}" for name in (names[::SAMPLE_STEP] if len(names) == CHILDREN else names)]
    return found


def write_each_kind(member: Member) -> None:
    """The transactions of 3.4, among them failed ones and the end of a session with an ephemeral znode."""
    with session(member) as client:
        path = client.create("/app/n", b"data", sequence=True)
        client.create(f"{path}/ephemeral", ephemeral=True)
        client.set_acls(path, [make_acl("world", "anyone", all=True), make_acl("ip", "127.0.0.1", read=True)])
        for succeeds in (True, False):
            multi = client.transaction()
            multi.create(f"{path}/in-multi")
            multi.check(path, 0)
            multi.set_data(path, b"new")
            multi.delete(f"{path}/in-multi")
            assert isinstance(multi.commit()[0], str) == succeeds


def write_newer_kinds(member: Member, error: int) -> None:
    """The transactions that 3.5 has added."""
    for operation, flags in ((CREATE2, 2), (CREATE_CONTAINER, CONTAINER)):
        client = wire.Client(member.address())
        path = f"/app/{operation}-{client.socket.getsockname()[1]}-"
        client.do(operation, wire.create(path, flags=flags), error)
        client.socket.close()


def write_create2_in_multi(member: Member) -> None:
    """Before 3.7.2, Apache would skip the first part and all that follow."""
    client = wire.Client(member.address())
    path = f"/app/multi-{member.number}-{client.socket.getsockname()[1]}"
    parts = [(CREATE2, wire.create(it)) for it in (path, f"{path}/child")]
    for operation, error, answer in client.several(wire.MULTI, *parts):
        assert error == wire.OK and answer.text().startswith(path)
        if operation == CREATE2:
            answer.stat()
    client.socket.close()


class Move:
    """One ensemble, on its way to ringkeeper and back."""

    def __init__(self, root: Path, release: str, is_plain: bool, stack: contextlib.ExitStack) -> None:
        self.release, self.reconfigures = release, release != "3.4" and not is_plain
        self.members = [Member(root, number) for number in (1, 2, 3)]
        lines = [*DEFAULTS, "preAllocSize=4096", *map(self.line, self.members)]
        if not is_plain:
            lines += [f"quorum.auth.{key}=true" for key in ("enableSasl", "learnerRequireSasl", "serverRequireSasl")]
        if self.reconfigures:
            lines += ["reconfigEnabled=true", "sslQuorum=true", *stores("ssl.quorum")]
        root.mkdir()
        write_passwords(root)
        for member in self.members:
            member.data.mkdir(parents=True)
            (member.data / "myid").write_text(f"{member.number}\n")
            own = [] if self.reconfigures else [f"clientPort={member.client_port}", "clientPortAddress=127.0.0.1"]
            member.config.write_text("".join(f"{line}\n" for line in [*lines, *own, f"dataDir={member.data}"]))
            stack.callback(member.stop)
            member.start(release)
        fill(leader_of(self.members))
        self.writers = [Writer(self.members, number) for number in range(2)]

    def line(self, member: Member, role: str = "participant") -> str:
        return member.line(role) + (f";{member.address()}" if self.reconfigures else "")

    def settle(self, step: str) -> Member:
        """Waits until all servers serve and all clients write. Returns the leader."""
        leader = leader_of(self.members)
        for writer in self.writers:
            goal = len(writer.acknowledged) + WRITES_MIN
            wait(f"writes of {writer.path}", lambda it=writer, goal=goal: len(it.acknowledged) >= goal)
        print(f"{self.release}: {step}: {' '.join(it.kind for it in self.members)}, {leader.number} leads", flush=True)
        return leader

    def elect(self, kind: str) -> Member:
        """Kills leaders until one of this kind leads."""
        for _ in range(ELECTIONS_MAX):
            if (leader := leader_of(self.members)).kind == kind:
                return leader
            leader.stop()
            leader_of([member for member in self.members if member is not leader])
            leader.restart()
            self.settle("the leader was killed")
        raise AssertionError(f"no server of {kind} becomes the leader")

    def exercise(self, leading: str) -> None:
        """Under a leader of this kind, beside one server of the other kind."""
        leader = self.elect(leading)
        (other,) = (member for member in self.members if member.kind != leading)
        other.stop()
        shutil.rmtree(other.data / "version-2")
        other.restart()
        self.settle(f"server {other.number} has joined with an empty disk")
        for member in self.members:
            write_each_kind(member)
            if self.release != "3.4":
                write_newer_kinds(member, wire.OK)
                write_create2_in_multi(member)
            elif member.kind == OURS:
                write_newer_kinds(member, wire.UNIMPLEMENTED)
        if self.release != "3.4":
            other.stop()
            write_create2_in_multi(leader)
            other.restart()
            self.settle(f"server {other.number} has caught up")
        if self.reconfigures:
            for role, mode in (("observer", "observer"), ("participant", "follower")):
                with session(leader) as admin, contextlib.suppress(ConnectionLoss):
                    admin.reconfig(joining=self.line(other, role), leaving=None, new_members=None)
                wait(f"{other} to be a {role}", lambda mode=mode: other.mode() == mode)
                leader = self.settle(f"server {other.number} is {mode}")
        self.compare()

    def compare(self) -> None:
        first, *others = [tree_of(member) for member in self.members]
        for tree in others:
            different = sorted(path for path in first.keys() | tree.keys() if first.get(path) != tree.get(path))
            assert_kept(not different, f"{len(different)} znodes differ, such as {different[:5]}")
        assert_kept(sum(len(first[f"/large/{it}"][2]) for it in range(DIRECTORIES)) == DIRECTORIES * CHILDREN, "/large")

    def run(self) -> None:
        for kind in (OURS, self.release):
            for member, how in zip(self.members, (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM)):
                member.become(kind, how)
                self.settle(f"server {member.number} is replaced")
                if member.number == 2:
                    self.exercise(kind)
        self.compare()
        for writer in self.writers:
            writer.done.set()
            writer.join()
        for member in self.members:
            with session(member) as client:
                client.sync("/")
                for writer in self.writers:
                    writer.check(client)
        for writer in self.writers:
            writer.client.stop()
        count = sum(len(writer.acknowledged) for writer in self.writers)
        print(f"{self.release}: {count} acknowledged writes are on all servers, once and in order")


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--plain", action="store_true")
    parser.add_argument("releases", nargs="*", default=RELEASES)
    options = parser.parse_args()
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    root = Path(scratch_directory("old-releases."))
    print(f"the logs are in {root}")
    for release in options.releases:
        with contextlib.ExitStack() as stack:
            Move(root / release, release, options.plain, stack).run()
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
