"""Runs `ringkeeper trial` against Apache ensembles, and `ringkeeper prepare-apache` for the way back.

    tests/harness/python tests/migration/trial.py 3.8|3.9|3.10

The tests:
- Without load, a trial changes no file, member or znode, also if it is killed.
- Under load, it is not ready while the servers have Java options that their files lack, and then it is. It follows a
  change of the members and of the leader.
- It joins servers that use TLS and SASL.
- ringkeeper replaces all servers, and crashes. After `prepare-apache`, Apache has each acknowledged write.

$RINGKEEPER is the program. After a failure, target/tmp/trial.* still has the logs and data of the servers.
"""

import hashlib
import json
import pathlib
import shutil
import signal
import subprocess
import sys

import wire
from kazoo import security
from lost import assert_kept
from mixed import Load, assert_same_digests, assert_same_trees, tree_of
from secured import stores, write_passwords
from servers import RINGKEEPER, TIMEOUT_S, Ensemble, Server, scratch_directory, wait

VERSION = sys.argv[1]
SUPER_DIGEST = security.make_digest_acl_credential("super", "super")


class Member(Server):
    """An Apache server with Java options from a start script that ringkeeper does not read."""

    def settings(self, kind):
        return ["reconfigEnabled=true", "preAllocSize=64"], [
            "-Djute.maxbuffer=4194304",
            "-Dzookeeper.extendedTypesEnabled=true",
            f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
        ]

    def line(self, role="participant"):
        return f"{super().line(role)};{self.address()}"

    def file(self, name):
        return self.data / name

    def write_options(self):
        """What an operator does after a trial: puts the options where both servers read them."""
        self.file("java.env").write_text(f'JVMFLAGS="{" ".join(self.settings(VERSION)[1])}"\n')

    def run(self, *words):
        return subprocess.run([RINGKEEPER, *words, self.file("zoo.cfg")], capture_output=True, text=True, check=False)

    def become_ringkeeper(self):
        self.stop(signal.SIGTERM)
        self.kind = "ringkeeper"
        self.spawn([RINGKEEPER, "start-foreground", self.file("zoo.cfg")])


class SecuredMember(Member):
    def settings(self, kind):
        required = [f"quorum.auth.{key}=true" for key in ["enableSasl", "learnerRequireSasl", "serverRequireSasl"]]
        options = [f"-Djava.security.auth.login.config={self.root}/jaas.conf", "-Dzookeeper.fips-mode=false"]
        return ["sslQuorum=true", *stores("ssl.quorum"), *required], options


class Trial:
    """A trial that has joined the ensemble of this server."""

    def __init__(self, server, *options):
        self.scratch = pathlib.Path(server.root, "scratch")
        self.scratch.mkdir(exist_ok=True)
        command = [RINGKEEPER, "trial", "--dir", self.scratch, *options, server.data / "zoo.cfg"]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.said = ""
        for line in self.process.stderr:
            self.said += line
            if line.startswith("Joined at"):
                return
        raise AssertionError(self.said + self.process.stdout.read())

    def finish(self, code, how=None):
        """Waits for the end, and returns the report."""
        if how:
            self.process.send_signal(how)
        report, _ = self.process.communicate(timeout=TIMEOUT_S)
        assert self.process.returncode == code, f"exit code {self.process.returncode}:\n{report}"
        wait("the scratch directory to go", lambda: not any(self.scratch.iterdir()))
        return report


def state_of(ensemble):
    """Each file of each server, and its role, last transaction and members."""
    state = {}
    for server in ensemble.servers:
        files = [file for file in server.file("").rglob("*") if file.is_file()]
        state |= {file: (hashlib.sha256(file.read_bytes()).hexdigest(), file.stat().st_mtime_ns) for file in files}
        facts = [line for line in server.word("srvr").splitlines() if line.startswith(("Mode", "Zxid", "Node count"))]
        state[server.number] = (facts, server.word("conf").split("membership")[1], server.metric("looking_count"))
    return state


def status_shows_all(asked, kinds):
    """One server in the connection string is enough, whatever kinds the members are."""
    command = [pathlib.Path(RINGKEEPER).with_name("ringkeeper-cli"), "-server", asked.address(), "status"]

    def look():
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        rows = done.stdout.splitlines()[1:4]
        is_complete = len(rows) == 3 and all(kind in row for kind, row in zip(kinds, rows, strict=True))
        return done.returncode == 0 and is_complete and "survives the loss of 1." in done.stdout and done.stdout

    print(wait(f"the status of {kinds}", look))


def changes_nothing(ensemble):
    server = ensemble.servers[0]
    tree = tree_of(server)
    wait("all servers to be idle", lambda: len({str(s.word("srvr").split("Zxid")[1][:14]) for s in ensemble.servers}) == 1)
    before = wait("the files to be written", lambda: (state := state_of(ensemble)) == state_of(ensemble) and state)
    trial = Trial(server, "--for", "2s")
    assert "The leader will send it one snapshot" in trial.said, trial.said
    assert wait("the leader to count it", lambda: ensemble.leader().metric("synced_observers")) == 1
    assert "No transaction arrived" in trial.finish(1)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        assert "No transaction arrived" in Trial(server).finish(1, signal.SIGHUP)
    Trial(server).finish(-signal.SIGKILL, signal.SIGKILL)
    # The leader would keep all writes for a suspended trial.
    for how in signal.SIGTSTP, signal.SIGSTOP:
        assert "No transaction arrived" in Trial(server).finish(1, how)
    one, other = Trial(server), Trial(server)
    assert "as observer 100," in one.said and "as observer 119," in other.said, one.said + other.said
    wait("the leader to count both", lambda: ensemble.leader().metric("synced_observers") == 2)
    other.process.send_signal(signal.SIGINT)
    assert "lost its leader" not in one.finish(1, signal.SIGINT) + other.finish(1)
    after = state_of(ensemble)
    assert_kept(before == after, f"changed: {[key for key in before | after if before.get(key) != after.get(key)]}")
    assert_kept(tree == tree_of(server), "the data has changed")
    print(f"Apache {VERSION}: the trials changed none of {len(before) - 3} files, no member, no zxid and no znode")


def not_ready_then_ready(ensemble, load):
    server = ensemble.servers[0]
    trial = Trial(server, "--for", "3s")
    report = trial.finish(1)
    print(trial.said + report)
    for part in ["Not ready, 4 problems", "add the line jute.maxbuffer=4194304", "extendedTypesEnabled=true",
                 "superDigest with the same secret value", '"/large" has 2000000 bytes']:
        assert part in report, part
    assert SUPER_DIGEST not in report
    checked = server.run("check-config", "--strict")
    assert checked.returncode == 2 and "has 3 Java options that this configuration lacks" in checked.stderr, checked

    for member in ensemble.servers:
        member.write_options()
    assert server.run("check-config", "--strict").returncode == 0
    load.hold()
    trial, first = Trial(server, "--json"), len(load.acknowledged)
    load.go_on()
    wait("writes", lambda: len(load.acknowledged) > first + 100)
    # The same members with a new version, which the observer must not adopt: they do not include it.
    admin = server.client()
    admin.add_auth("digest", "super:super")
    admin.reconfig(joining=None, leaving=None, new_members=",".join(ensemble.lines))
    admin.stop()
    admin.close()
    leader = ensemble.leader()
    leader.stop()
    wait("the trial to join the new leader", lambda: ensemble.leader().metric("synced_observers"))
    second = len(load.acknowledged)
    wait("writes", lambda: len(load.acknowledged) > second + 100)
    report = json.loads(trial.finish(1, signal.SIGINT))
    print(json.dumps(report, indent=2))
    seen = report["observed"]
    assert [problem.partition(",")[0] for problem in report["problems"]] == [f"Server {leader.number} is down"]
    assert seen["digests_compared"] > 100 and seen["digest_mismatches"] == 0
    assert seen["apache_memory_bytes"] > 0 and "--op create" in seen["latency_command"]
    leader.start(VERSION, ensemble.lines)
    ensemble.wait_until_all_serve()
    assert json.loads(Trial(server, "--json", "--for", "3s").finish(0))["ready"]


def there_and_back(ensemble, load):
    for server in ensemble.servers:
        for asked in ensemble.servers[0], ensemble.servers[2]:
            status_shows_all(asked, ["ringkeeper" if it.kind == "ringkeeper" else "Apache" for it in ensemble.servers])
        server.become_ringkeeper()
        ensemble.wait_until_all_serve()
    first = len(load.acknowledged)
    wait("writes", lambda: len(load.acknowledged) > first + 200)
    refused = ensemble.servers[0].run("prepare-apache")
    assert refused.returncode == 1 and "is in use" in refused.stderr, refused
    for server in ensemble.servers:
        server.stop()
    for server in ensemble.servers:
        prepared = server.run("prepare-apache")
        assert prepared.returncode == 0 and "Converted" in prepared.stdout, prepared
        assert "-Djute.maxbuffer=4194304" in prepared.stdout, prepared
        server.start(VERSION, ensemble.lines)
    print(prepared.stdout)
    ensemble.wait_until_all_serve()


def secured(root):
    write_passwords(root)
    with Ensemble(root, [VERSION] * 3, SecuredMember) as ensemble:
        ensemble.wait_until_all_serve()
        load = Load(ensemble.addresses())
        load.start()
        report = Trial(ensemble.servers[1], "--for", "2s").finish(1)
        assert "add the line java.security.auth.login.config=" in report and " matched" in report, report
        for server in ensemble.servers:
            server.write_options()
        assert "\nReady." in Trial(ensemble.servers[1], "--for", "2s").finish(0)
        with open(ensemble.servers[1].file("zoo.cfg"), "a") as config:
            config.write("ssl.quorum.ofTheNextRelease=true\n")
        report = Trial(ensemble.servers[1], "--for", "2s").finish(1)
        assert "ssl.quorum.ofTheNextRelease: NOT ENFORCED" in report.partition("Not ready, 1 problem")[2], report
        wait("writes", lambda: len(load.acknowledged) > 100)
        load.finish()
    print(f"Apache {VERSION}: with TLS and SASL between servers, not ready and then ready")


def passing_mismatch(root):
    """Apache's leader digests a container for a plain create with its flag, but creates a persistent znode."""
    with Ensemble(root, [VERSION] * 3, Server) as ensemble:
        ensemble.wait_until_all_serve()
        client = wire.Client(ensemble.leader().address())
        trial = Trial(ensemble.servers[0], "--json", "--for", "5s")
        client.do(wire.CREATE, wire.create("/flagged", flags=4))
        client.close()
        report = json.loads(trial.finish(0))
        assert report["observed"]["digest_mismatches"] == 1, report
        assert any("later ones did" in note for note in report["notes"]), report


def main():
    root = scratch_directory("trial.")
    with Ensemble(root, [VERSION] * 3, Member) as ensemble:
        ensemble.wait_until_all_serve()
        client = ensemble.leader().client()
        client.create("/large", bytes(2_000_000))
        client.stop()
        client.close()
        changes_nothing(ensemble)
        load = Load(ensemble.addresses())
        load.start()
        not_ready_then_ready(ensemble, load)
        there_and_back(ensemble, load)
        load.finish()
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"Apache {VERSION}: back from ringkeeper with all {len(load.acknowledged)} acknowledged writes")
    shutil.rmtree(root)
    root = scratch_directory("trial.")
    secured(root)
    shutil.rmtree(root)
    root = scratch_directory("trial.")
    passing_mismatch(root)
    shutil.rmtree(root)


main()
