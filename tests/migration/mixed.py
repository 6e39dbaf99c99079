"""Tests ensembles of ringkeeper and Apache servers. mixed.sh describes and runs these tests."""

import contextlib
import logging
import os
import shutil
import signal
import subprocess
import sys
import threading
import time

from kazoo.client import KazooClient
from kazoo.exceptions import BadArgumentsError, KazooException, NodeExistsError
from kazoo.handlers.threading import KazooTimeoutError
from lost import EXIT_CODE, assert_kept
from proxy import Proxy
from servers import TIMEOUT_S, Ensemble, Server, free_port, scratch_directory, wait

sys.path.append(os.path.join(os.path.dirname(__file__), "../applications"))
import keeper  # noqa: E402

# An Apache server that loses its leader replays its log while it still applies the last commits. Its tree may then be
# ahead of the transaction whose digest it compares, so it reports mismatches. In the end, the tree is right.
MISMATCHES_PER_LOSS = 10
logging.getLogger("kazoo").setLevel(logging.CRITICAL)


def tree_of(server):
    """All znodes: data, ACL and every field of the Stat."""
    client = server.client()
    try:
        client.sync("/")
        found, paths = {}, ["/"]
        while paths:
            path = paths.pop()
            # Each server writes this znode itself until the first reconfiguration, so it may differ.
            if path != "/zookeeper/config":
                found[path] = (client.get(path), client.get_acls(path)[0])
            paths += [path.rstrip("/") + "/" + child for child in client.get_children(path)]
        return found
    finally:
        client.stop()
        client.close()


def assert_same_trees(ensemble):
    trees = [(server, tree_of(server)) for server in ensemble.running()]
    first, expected = trees[0]
    for server, tree in trees[1:]:
        different = {path for path in expected.keys() | tree.keys() if expected.get(path) != tree.get(path)}
        for path in sorted(different)[:5]:
            print(f"{path}: {first.kind} {expected.get(path)}, {server.kind} {tree.get(path)}")
        assert_kept(not different, f"{len(different)} znodes differ between {first.number} and {server.number}")
    for server in ensemble.running():
        with open(server.log) as log:
            leaders_lost = log.read().count("PeerState set to LOOKING") if server.kind != "ringkeeper" else 0
        mismatches = server.metric("digest_mismatches_count") or 0
        assert_kept(mismatches <= MISMATCHES_PER_LOSS * leaders_lost, f"digests differ {mismatches} times: see {server.log}")


def digests_of(server):
    """Digests of the tree after every 128th transaction, by zxid."""
    lines = [line.split(": ") for line in server.word("hash").splitlines()]
    return {int(line[0], 16): int(line[1]) for line in lines if len(line) == 2}


def assert_same_digests(ensemble):
    client = ensemble.leader().client()
    try:
        client.create("/digests")
        for i in range(256):
            client.set("/digests", str(i).encode())
        newest = client.last_zxid // 128 * 128
    finally:
        client.stop()
        client.close()
    found = {s.number: wait(f"server {s.number}'s digest", lambda: digests_of(s).get(newest)) for s in ensemble.running()}
    assert_kept(len(set(found.values())) == 1, f"digests after {newest:x} differ: {found}")


def write_through(server, name):
    client = server.client()
    try:
        client.ensure_path(f"/{name}/deep")
        client.create(f"/{name}/ephemeral", b"e", ephemeral=True)
        assert client.create(f"/{name}/s-", sequence=True) == f"/{name}/s-0000000002"
        client.set(f"/{name}", name.encode())
        try:
            client.create(f"/{name}")
            raise AssertionError("a znode was created twice")
        except NodeExistsError:
            pass
        transaction = client.transaction()
        transaction.create(f"/{name}/in-multi", b"1")
        transaction.set_data(f"/{name}", b"2")
        transaction.check(f"/{name}", 77)
        assert any(isinstance(result, Exception) for result in transaction.commit())
        assert client.exists(f"/{name}/in-multi") is None
        for i in range(50):
            client.set(f"/{name}/deep", str(i).encode())
    finally:
        client.stop()
        client.close()


def refuse_fatal_writes(ensemble):
    """Tries to end Apache's servers through each server: with counts of a quota that they cannot read, and with limits
    of a quota without a path (CVE-2026-100300). A ringkeeper leader refuses these writes."""
    for server in ensemble.running():
        client = server.client()
        try:
            limited = f"/limited-{server.number}"
            quota = f"/zookeeper/quota{limited}"
            client.ensure_path(limited)
            # Apache's servers have no limit of rate, and must go on with one.
            limits = b"count=9,bytes=-1=;byteHardLimit=-1;countHardLimit=-1;writesPerSecond=100"
            client.create(f"{quota}/zookeeper_limits", limits, makepath=True)
            client.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")
            in_transaction = client.transaction()
            in_transaction.set_data(f"{quota}/zookeeper_stats", b"none")
            fatal = [
                (client.set, f"{quota}/zookeeper_stats", b"none"),
                (client.set, f"{quota}/zookeeper_stats", None),
                (client.create, "/zookeeper/zookeeper_limits", b""),
            ]
            for write, path, data in fatal:
                try:
                    write(path, data)
                    raise AssertionError("a write that ends Apache's servers was accepted")
                except BadArgumentsError:
                    pass
            with contextlib.suppress(BadArgumentsError):  # a follower refuses the whole transaction
                assert isinstance(in_transaction.commit()[0], BadArgumentsError)
            client.create(f"{limited}/below")
            client.delete(f"{limited}/below")
        finally:
            client.stop()
            client.close()
    ensemble.wait_until_all_serve()


def mix(root, kinds):
    with Ensemble(root, kinds) as ensemble:
        ensemble.wait_until_all_serve()
        if ensemble.leader().kind == "ringkeeper":
            refuse_fatal_writes(ensemble)
        for server in ensemble.servers:
            write_through(server, f"by-{server.number}")
        assert_same_trees(ensemble)
        # In each round, the leader is killed, misses some writes, and comes back.
        led = set()
        for round in range(3):
            leader = ensemble.leader()
            led.add(leader.kind)
            leader.stop()
            ensemble.leader()
            ensemble.wait_until_all_serve()
            write_through(ensemble.running()[0], f"round-{round}")
            leader.start(leader.kind, ensemble.lines)
            ensemble.wait_until_all_serve()
            assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"{' '.join(kinds)}: led by {' and '.join(sorted(led))}, and all trees are the same")


def broken_connection(root: str, version: str) -> None:
    """ringkeeper loses its connection to an Apache leader that goes on. The clients of ringkeeper notice nothing."""
    with Ensemble(root, [None] * 3) as ensemble:
        ours, *others = ensemble.servers
        proxies = [Proxy(f"{server.host}:{server.quorum_port}") for server in others]
        lines = ensemble.lines
        for server, proxy in zip(others, proxies):
            server.start(version, ensemble.lines)
            lines = [line.replace(f":{server.quorum_port}:", f":{proxy.port}:") for line in lines]
        ensemble.wait_until_all_serve()
        ours.start("ringkeeper", lines)
        ensemble.wait_until_all_serve()
        client = ours.client()
        try:
            states = []
            client.add_listener(states.append)
            client.create("/counted", b"", ephemeral=True)
            for number in range(5):
                assert sum(proxy.break_connections() for proxy in proxies) == 1
                # A write that is still sent on the broken link has an unknown outcome, and closes its connection.
                wait("ringkeeper to notice", lambda: ours.output().count("Shutdown Follower") > number)
                client.set("/counted", str(number).encode())
                assert_kept(client.get("/counted")[1].version == number + 1, "a write was lost or doubled")
                ensemble.wait_until_all_serve()
            assert not states, f"the client was {states}"
            assert ensemble.leader().kind == version
        finally:
            client.stop()
            client.close()
        print(f"{version} leads ringkeeper, whose connection breaks 5 times: its client stays connected")


def offers_keeper(server):
    """Whether a new client learns of the features of ClickHouse's Keeper."""
    client = keeper.Client(server.address(), as_keeper=False)
    try:
        return client.ask(keeper.GET, keeper.watched("/keeper/feature_flags"))[0] == keeper.OK
    finally:
        client.close()


def with_keepers_requests(root, version):
    """Apache's server joins while a client uses requests that only ringkeeper's servers know."""
    with Ensemble(root, [None] * 3) as ensemble:
        *ours, apache = ensemble.servers
        # Nobody has seen the third member yet, so it does not count.
        for server in ours:
            server.start("ringkeeper", ensemble.lines)
        ensemble.wait_until_all_serve()
        for server in ensemble.running():
            wait("the features", lambda server=server: offers_keeper(server))
        clients = [keeper.Client(server.address()) for server in ensemble.running()]
        apache.start(version, ensemble.lines)
        ensemble.wait_until_all_serve()
        for server in ensemble.running():
            wait("no features", lambda server=server: not offers_keeper(server))
        for number, client in enumerate(clients):
            for test in (keeper.creates_if_missing, keeper.checks, keeper.removes_subtrees, keeper.removes_if_possible):
                client.events.clear()
                top = f"/{test.__name__}-{number}"
                client.make(top)
                test(client, client, top)
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        for client in clients:
            client.close()
        apache.stop()
        ensemble.wait_until_all_serve()
        write_through(ours[0], "without-apache")
        assert not any(offers_keeper(server) for server in ours), "features while Apache's server is only away"
        apache.start("ringkeeper", ensemble.lines)
        ensemble.wait_until_all_serve()
        for server in ensemble.running():
            wait("the features, with ringkeeper in Apache's place", lambda server=server: offers_keeper(server))
        print("ClickHouse's requests: Apache's server has the same tree, and counts until ringkeeper takes its place")


class Mastered:
    """A mixin for ensembles whose observer learns from a follower.

    All servers need the same port for that, so each server has its own address.
    """

    def __init__(self, root, number, port):
        super().__init__(root, number)
        self.host, self.port = f"127.0.0.{20 + number}", port

    def settings(self, kind):
        lines, flags = super().settings(kind)
        return [*lines, f"observerMasterPort={self.port}", *(["peerType=observer"] if self.number == 4 else [])], flags


class MasterServer(Mastered, Server):
    pass


def observed(root, kinds, of=MasterServer):
    """An observer learns from one of two followers. When that follower is killed, the observer must use the other."""
    port = free_port()
    with Ensemble(root, [*kinds[:3], None], lambda root, number: of(root, number, port), observers=1) as ensemble:
        *members, observer = ensemble.servers
        # The followers first: an observer of ours turns to the leader if none serves it within a second.
        ensemble.wait_until_all_serve()
        observer.start(kinds[3], ensemble.lines)
        leader = ensemble.wait_until_all_serve()
        first = wait("a master", lambda: observer.metric("observer_master_id"))
        assert first != leader.number, "it learns from the leader"
        master = members[first - 1]
        wait("the follower to count it", lambda: master.metric("synced_observers") == 1)
        for server in ensemble.servers:
            write_through(server, f"by-{server.number}")
        assert_same_trees(ensemble)
        client = observer.client()
        try:
            session = client.client_id[0]
            client.create("/kept", ephemeral=True)
            master.stop()
            wait("another master", lambda: observer.metric("observer_master_id") not in (None, first, -1))
            assert observer.metric("observer_master_id") != leader.number
            wait("the client to be connected", lambda: client.connected)
            wait("the session to be used", lambda: client.retry(client.exists, "/kept"))
            assert_kept(client.client_id[0] == session, "the session was lost")
            write_through(observer, "after")
            assert_same_trees(ensemble)
        finally:
            client.stop()
            client.close()
        print(f"{kinds[3]} observing behind {kinds[0]}: the session stays, and all trees are the same")


class Load(threading.Thread):
    """Creates znodes one after the other and remembers which were acknowledged."""

    def __init__(self, addresses, **options):
        super().__init__(daemon=True)
        self.client = KazooClient(addresses, timeout=20, connection_retry={"max_tries": -1, "delay": 0.05}, **options)
        self.client.start(TIMEOUT_S)
        self.session = self.client.client_id[0]
        self.client.create("/load")
        self.client.create("/load/alive", b"", ephemeral=True)
        self.acknowledged, self.done, self.error = [], False, None
        self.may_go_on, self.is_held = threading.Event(), threading.Event()
        self.may_go_on.set()

    def hold(self):
        self.may_go_on.clear()
        assert self.is_held.wait(TIMEOUT_S), "the load does not come to an end"

    def go_on(self):
        self.is_held.clear()
        self.may_go_on.set()

    def run(self):
        number = 0
        while not self.done:
            if not self.may_go_on.is_set():
                self.is_held.set()
                self.may_go_on.wait()
            number += 1
            try:
                self.client.create(f"/load/n{number}", str(number).encode())
                self.acknowledged.append(number)
            except NodeExistsError:
                pass
            except (KazooException, KazooTimeoutError) as lost:
                self.error = lost
                time.sleep(0.02)

    def finish(self):
        self.done = True
        self.join(TIMEOUT_S)
        assert len(self.acknowledged) > 100, f"hardly anything was written: {self.error}"
        wait("the client to be connected", lambda: self.client.connected)
        assert_kept(self.client.client_id[0] == self.session, "the session was lost")
        there = set(self.client.retry(self.client.get_children, "/load"))
        lost = [number for number in self.acknowledged if f"n{number}" not in there]
        assert_kept(not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost: {lost[:5]}")
        assert_kept("alive" in there, "an ephemeral of a live session is gone")
        self.client.stop()
        self.client.close()


class JavaLoad:
    """The same load from Apache's Java client: mixed/JavaLoad.java."""

    def __init__(self, root, addresses, flags=()):
        command = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-Djute.maxbuffer=67108864", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        command += [*flags, "-cp", os.environ["JAVA_LOAD"], "JavaLoad", addresses]
        self.log = os.path.join(root, "java-load.log")
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        assert self.process.stdout.readline() == "ready\n", f"see {self.log}"

    def tell(self, what):
        self.process.stdin.write(what)
        self.process.stdin.flush()

    def hold(self):
        self.tell("h")
        assert self.process.stdout.readline() == "held\n", f"see {self.log}"

    def go_on(self):
        self.tell("g")

    def finish(self):
        said = self.process.communicate("e", 2 * TIMEOUT_S)[0].strip()
        assert_kept(self.process.returncode != EXIT_CODE, said)
        assert self.process.returncode == 0, f"{said}; see {self.log}"
        return said

    def kill(self):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()


def replace(ensemble, server, kind, loads):
    """Replaces a server by one of another kind, which starts without data and copies everything from the leader."""
    ensemble.wait_until_all_serve()
    # A ringkeeper leader that stops waits until Apache's servers have applied all commits, so none of them may end.
    ours_leads = server.kind == "ringkeeper" and server.mode() == "leader"
    for other in ensemble.servers:
        other.may_end = not ours_leads
    server.stop(signal.SIGTERM)
    # During writes, an Apache leader sends a snapshot that mixes several states, and an Apache learner then reports
    # wrong digests. This test is not about that, so the load pauses if both are Apache's.
    held = loads if "ringkeeper" not in (kind, ensemble.leader().kind) else []
    for one in held:
        one.hold()
    server.start(kind, ensemble.lines, fresh=True)
    wait(f"server {server.number} to serve", server.mode)
    for one in held:
        one.go_on()


def rolling(root, version, rounds):
    with Ensemble(root, [version] * 3) as ensemble, contextlib.ExitStack() as at_end:
        ensemble.wait_until_all_serve()
        load = Load(ensemble.addresses())
        load.start()
        java = JavaLoad(root, ensemble.addresses())
        at_end.callback(java.kill)
        for _ in range(rounds):
            for kind in ["ringkeeper", version]:
                for server in ensemble.servers:
                    replace(ensemble, server, kind, [load, java])
        load.finish()
        said = java.finish()
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"{version} -> ringkeeper -> {version}: {len(load.acknowledged)} acknowledged writes, none lost; {said}")


class ShortEpochs(Server):
    def settings(self, kind):
        return (["ringkeeper.epochTransactions=1000"] if kind == "ringkeeper" else []), []


def full(root, version):
    """A full epoch ends the leadership, because an Apache follower cannot enter a new epoch with the same leader."""
    with Ensemble(root, [version, "ringkeeper", "ringkeeper"], ShortEpochs) as ensemble:
        ensemble.wait_until_all_serve()
        first = ensemble.leader()
        assert first.kind == "ringkeeper", "who has the same as others and the largest number leads"
        load = Load(ensemble.addresses())
        begin = load.client.last_zxid >> 32
        load.start()
        wait("three epochs to be full", lambda: load.client.last_zxid >> 32 >= begin + 3)
        load.finish()
        ensemble.wait_until_all_serve()
        assert_same_trees(ensemble)
        print(f"{version} behind ringkeeper, three full epochs: {len(load.acknowledged)} acknowledged writes, none lost")


def swapped(root, version, rounds):
    """Replaces one member after the other by a server of the other kind, which continues with the same directory."""
    with Ensemble(root, [version] * 3) as ensemble:
        ensemble.wait_until_all_serve()
        write_through(ensemble.servers[0], "before")
        load = Load(ensemble.addresses())
        load.start()
        for turn in range(rounds):
            server = ensemble.servers[turn % 3]
            for kind in ["ringkeeper", version]:
                # Apache may be killed, but ringkeeper must be stopped, because it then writes files for Apache.
                server.stop(signal.SIGKILL if kind == "ringkeeper" and turn % 2 else signal.SIGTERM)
                ensemble.leader()
                server.start(kind, ensemble.lines)
                wait(f"server {server.number} to serve", server.mode)
                write_through(server, f"turn-{turn}-{kind}")
            with open(server.log) as log:
                recovered = [line for line in log if "highest zxid is " in line]
            assert recovered and "highest zxid is 0x0," not in recovered[-1], f"it began with nothing: {server.log}"
        load.finish()
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"{version} <-> ringkeeper, one of three on its directory, {2 * rounds} times:",
              f"{len(load.acknowledged)} acknowledged writes, none lost")


def main():
    version, long, brief = sys.argv[1], "--long" in sys.argv[2:], "--brief" in sys.argv[2:]
    root = scratch_directory("mixed.")
    r = "ringkeeper"
    mixes = [[r, version, version], [version, r, r], [version, version, r], [r, r, version]]
    for index, kinds in enumerate(mixes[:2] if brief else mixes):
        mix(os.path.join(root, f"mix{index}"), kinds)
    broken_connection(os.path.join(root, "broken"), version)
    if brief:
        shutil.rmtree(root)
        return
    for kinds in [[r, r, r, version], [version, version, version, r]]:
        observed(os.path.join(root, f"observed-by-{kinds[3]}"), kinds)
    with_keepers_requests(os.path.join(root, "keeper"), version)
    full(os.path.join(root, "full"), version)
    rolling(os.path.join(root, "rolling"), version, 10 if long else 1)
    swapped(os.path.join(root, "swapped"), version, 9 if long else 3)
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
