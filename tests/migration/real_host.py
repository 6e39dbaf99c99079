"""Moves to ringkeeper and back without the settings that make the other suites friendlier than a real host.

Servers and tools have no environment variables, no privileges, a read-only root and a working directory that they may
not enter. The configuration has Apache's defaults for ticks, four-letter words, connection limits and the AdminServer.
Apache's default charset is ASCII, as on Java 17 without a locale, or Latin-1. Names and passwords are not ASCII.
"""

import json
import logging
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from kazoo.exceptions import NoAuthError
from kazoo.security import CREATOR_ALL_ACL
from servers import HERE, RINGKEEPER, TIMEOUT_S, Ensemble, Server, free_port, is_apache, scratch_directory

APACHE, SKIPPED = "3.9", 77
ROOT = Path(scratch_directory("real_host."))
CLASS_PATH = subprocess.check_output([HERE / "apache.sh", "classpath", APACHE], text=True).strip()
# Runs in a private mount namespace. Only $1 stays writable.
CONFINE = """mount --bind "$1" "$1" && cd "$2" && chmod 0 . && shift 2
for dir in / /tmp /var/tmp; do mount -o remount,bind,ro "$(findmnt -no TARGET -T $dir | tail -n 1)"; done
exec unshare --map-user=1000 --map-group=1000 env -i "$@"
"""


def confined(*command):
    return ["unshare", "-rm", "sh", "-ec", CONFINE, "sh", ROOT, tempfile.mkdtemp(".closed", dir=ROOT), *command]


def run(*command):
    done = subprocess.run(confined(*command), capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done
    return done.stdout


class Site(Server):
    charset = "US-ASCII"

    def command(self):
        self.admin_port = free_port()
        lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir={self.data}", *self.lines]
        lines += [f"clientPort={self.client_port}", "clientPortAddress=127.0.0.1"]
        lines += [f"admin.serverPort={self.admin_port}", "admin.serverAddress=127.0.0.1"]
        self.config.write_text("\n".join(lines))
        if self.number:
            (self.data / "myid").write_text(str(self.number))
        if not is_apache(self.kind):
            return confined(RINGKEEPER, "start-foreground", self.config)
        # Since Java 18, the locale no longer selects the charset.
        java = [shutil.which("java"), "-Xmx256m", "-XX:TieredStopAtLevel=1", f"-Dfile.encoding={self.charset}"]
        return confined(*java, "-cp", CLASS_PATH, "org.apache.zookeeper.server.quorum.QuorumPeerMain", self.config)

    def switch(self, kind):
        self.stop(signal.SIGTERM)
        if is_apache(kind) != is_apache(self.kind):
            run(RINGKEEPER, "prepare-apache" if is_apache(kind) else "check-config", self.config)
        return self.start(kind, self.lines)

    def assert_digests_match(self):
        with session(self) as client:
            client.sync("/")
            assert client.get("/café/日本")[0] == b"changed"
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.admin_port}/commands/monitor") as reply:
            assert json.load(reply)["digest_mismatches_count"] == 0, self
        assert "Digests are not matching" not in self.output() and "digest of the tree" not in self.output(), self


@contextmanager
def session(server, login="bob:grün"):
    client = server.client(auth_data=[("digest", login)])
    try:
        yield client
    finally:
        client.stop()
        client.close()


def write(server):
    with session(server) as client:
        client.create("/café/日本/ü-", b"new", ephemeral=True, sequence=True, makepath=True)
        client.set("/café/日本", b"changed")


def may_read(server, login):
    with session(server, login) as client:
        try:
            return bool(client.get("/private"))
        except NoAuthError:
            return False


def move_standalone(charset):
    server = Site(ROOT / charset)
    server.charset = charset
    with server.start(APACHE), session(server) as client:
        client.create("/private", acl=CREATOR_ALL_ACL)
        write(server)
    # The snapshot of a start has an exact digest.
    with server.switch(APACHE):
        write(server)
    snapshots = server.data.glob("version-2/snapshot.*")
    assert any("digest compared" in run(f"{RINGKEEPER}-snapshot", "verify", it) for it in snapshots)
    with server.switch("ringkeeper"):
        write(server)
        server.assert_digests_match()
        assert not may_read(server, "bob:grün") and "ringkeeper.digestLoginCharset" in server.output()
    server.lines = [f"ringkeeper.digestLoginCharset={charset}"]
    for kind in "ringkeeper", APACHE:
        with server.switch(kind):
            server.assert_digests_match()
            assert may_read(server, "bob:grün") and not may_read(server, "bob:grun")
    print(f"standalone, {charset}: moved and moved back", flush=True)


def move_ensemble():
    with Ensemble(ROOT / "ensemble", [APACHE] * 3, Site) as ensemble:
        write(leader := ensemble.wait_until_all_serve())
        one, other = (it for it in ensemble.servers if it is not leader)
        # Without its data, it needs the leader's snapshot.
        other.stop()
        shutil.rmtree(other.data / "version-2")
        leaders = set()
        for server, kind in (other, "ringkeeper"), (one, "ringkeeper"), (leader, APACHE), (one, APACHE), (other, APACHE):
            if server is leader:
                server.stop()
                ensemble.wait_until_all_serve()
            server.switch(kind)
            leaders.add(ensemble.wait_until_all_serve().kind)
            write(server)
            for member in ensemble.servers:
                member.assert_digests_match()
        assert leaders == {APACHE, "ringkeeper"}
    print("ensemble: no digest mismatch under either leader")


def main():
    logging.disable(logging.CRITICAL)
    can_confine = subprocess.run(confined("true"), check=False).returncode == 0
    try:
        if can_confine:
            run("sh", "-c", "! test -w /var/tmp && ! test -w /tmp && ! test -x .")
            move_standalone("US-ASCII")
            move_standalone("ISO-8859-1")
            move_ensemble()
    finally:
        for closed in ROOT.glob("*.closed"):
            closed.rmdir()
    shutil.rmtree(ROOT)
    if not can_confine:
        print("skipped: no user namespaces")
        sys.exit(SKIPPED)


if __name__ == "__main__":
    main()
