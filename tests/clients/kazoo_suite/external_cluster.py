"""A pytest plug-in that runs kazoo's own tests against servers that already run.

kazoo's harness normally starts and stops its own ensemble. The tests get that ensemble only from
`kazoo.testing.harness.get_global_cluster()`, so the plug-in replaces this function.

../kazoo.sh sets these environment variables:

KAZOO_SERVERS        HOST:PORT of the servers, separated by commas, or `ensemble` for three new ones
KAZOO_SKIP_FILE      the file with the tests to leave out, see `read_skips`
KAZOO_HAS            the needs in that file that the servers meet, separated by spaces
KAZOO_STOP_COMMAND   a shell command that stops the server $SERVER (HOST:PORT), and waits until it has ended
KAZOO_START_COMMAND  a shell command that starts this server, and waits until it answers. Without both commands,
                     tests that restart a server are skipped.
KAZOO_SECURE_SERVERS the same servers with their ports for TLS, if they have such ports
KAZOO_STORES         the directory with ca.pem and bob.pem, which clients need for TLS
"""

import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import types
from itertools import zip_longest
from pathlib import Path

import pytest

# The harness imports these packages to make key stores for the servers that it starts. It starts none here, so empty
# modules replace the packages, which need a C compiler and an old pyOpenSSL.
for unused in ("OpenSSL", "jks"):
    sys.modules[unused] = types.ModuleType(unused)

from kazoo.client import KazooClient  # noqa: E402
from kazoo.testing import harness  # noqa: E402
from servers import Ensemble, Server, scratch_directory, wait  # noqa: E402

COMMAND_SECONDS_MAX = 60


class ExternalServer:
    """Replaces kazoo.testing.common.ManagedZooKeeper, with only the members that the tests use."""

    def __init__(self, address, secure_address, stop_command, start_command):
        self.address = address
        self.secure_address = secure_address
        self.running = True
        self._stop_command = stop_command
        self._start_command = start_command

    def stop(self):
        if not (self._stop_command and self._start_command):
            pytest.skip("no command given to stop and start the server")
        self._execute(self._stop_command)
        self.running = False

    def run(self):
        # Tests call this method in `finally`, so the server may still run after a skip in `stop`.
        if not self.running:
            self._execute(self._start_command)
            self.running = True

    def _execute(self, command):
        # No pipes: a started server would inherit them and keep them open.
        subprocess.run(
            ["bash", "-c", command],
            env={**os.environ, "SERVER": self.address},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            check=True,
            timeout=COMMAND_SECONDS_MAX,
        )


class Member(Server):
    """Has the settings of kazoo's own test setup. The super user is super:test."""

    tuning = ("reconfigEnabled=true", "readonlymode.enabled=true",
              "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=")

    def line(self, role="participant"):
        return f"{super().line(role)};{self.address()}"


class OwnServer:
    """Like ExternalServer, for a member that this plugin has started."""

    def __init__(self, member):
        self._member, self.address, self.secure_address = member, member.address(), None

    def stop(self):
        self._member.stop(signal.SIGTERM)

    def run(self):
        if not self._member.process:
            self._member.start("ringkeeper", None)
        wait(f"{self._member} to serve", self._member.mode)

    @property
    def running(self):
        return self._member.process is not None


def start_ensemble(config):
    root = scratch_directory("kazoo.")
    ensemble = Ensemble(root, ["ringkeeper"] * 3, Member)

    def clean_up():
        with ensemble:
            ensemble.wait_until_all_serve()
        if config.pluginmanager.get_plugin("session").testsfailed:
            print(f"logs are in {root}")
        else:
            shutil.rmtree(root)

    config.add_cleanup(clean_up)
    ensemble.wait_until_all_serve()
    return [OwnServer(member) for member in ensemble.servers]


class ExternalCluster:
    """Replaces kazoo.testing.common.ZookeeperCluster, with only the members that the harness uses.

    The harness calls `terminate` at the end of each test class, but the servers must keep running.
    """

    def __init__(self, servers):
        self._servers = servers

    def __iter__(self):
        return iter(self._servers)

    def __getitem__(self, index):
        return self._servers[index]

    def start(self):
        for server in self:
            server.run()

    def terminate(self):
        self.start()

    def get_ssl_client_configuration(self):
        stores = Path(os.environ["KAZOO_STORES"])
        bob = (stores / "bob.pem").read_bytes()
        return {
            "client_key": bob,
            "client_cert": bob,
            "ca_cert": (stores / "ca.pem").read_bytes(),
        }

    def get_logs(self):
        return []


def read_skips(path, has):
    """Reads the skip file into {test id: reason}. Ignores lines whose need is in `has`.

    A line is `test id  # reason` or `test id  # [need] reason`. The test id is pytest's, relative
    to kazoo's source package; it may also name a whole file or class. A reason is required.
    """
    skips = {}
    with open(path, encoding="utf-8") as lines:
        for number, line in enumerate(lines, start=1):
            line = line.strip()
            if not line or line.startswith("#"):
                continue
            parts = re.fullmatch(r"(\S+)\s+#\s*(?:\[(\S+)\]\s*)?(.+)", line)
            if not parts:
                raise pytest.UsageError(f"{path}:{number}: not of the form `test id  # reason`")
            test_id, need, reason = parts.groups()
            if need not in has:
                skips[test_id] = reason
    return skips


@pytest.fixture(autouse=True)
def delay_failing_logins(request, monkeypatch):
    """kazoo's `start` reports a failed login only through its request for the chroot.

    If the login fails before that request, `start` reports a timeout, with Apache too. So the login waits for it.
    """
    if request.node.name not in ("test_invalid_sasl_auth", "test_invalid_gssapi_auth"):
        return
    start = KazooClient.start

    def start_in_order(client, timeout=15):
        def wait_for_request(_state):
            # The connection's thread calls this between the handshake and the login.
            client.remove_listener(wait_for_request)
            wait("the request for the chroot", lambda: client._queue)

        if client.chroot:
            client.add_listener(wait_for_request)
        return start(client, timeout)

    monkeypatch.setattr(KazooClient, "start", start_in_order)


def pytest_configure(config):
    if os.environ["KAZOO_SERVERS"] == "ensemble":
        servers = start_ensemble(config)
    else:
        addresses = (os.environ.get(name, "").split(",") for name in ("KAZOO_SERVERS", "KAZOO_SECURE_SERVERS"))
        commands = [os.environ.get(name) for name in ("KAZOO_STOP_COMMAND", "KAZOO_START_COMMAND")]
        servers = [ExternalServer(*pair, *commands) for pair in zip_longest(*addresses)]
    cluster = ExternalCluster(servers)
    harness.get_global_cluster = lambda: cluster
    # Some tests leave a reconnecting client behind, which would print its warnings between the end
    # of pytest's log capture and the end of the process.
    logging.getLogger("kazoo").addHandler(logging.NullHandler())


def pytest_collection_modifyitems(config, items):
    has = os.environ.get("KAZOO_HAS", "").split()
    skips = read_skips(os.environ["KAZOO_SKIP_FILE"], has)
    matched = set()
    for item in items:
        names = item.nodeid.split("::")
        for prefix in ("::".join(names[:length]) for length in range(1, len(names) + 1)):
            if prefix in skips:
                matched.add(prefix)
                item.add_marker(pytest.mark.skip(reason=skips[prefix]))
    # This check finds misspelt and outdated lines. All tests are still in `items`, because `-k` selects later.
    if stale := sorted(set(skips) - matched):
        raise pytest.UsageError("skips that match no test: " + ", ".join(stale))
    # pytest fails only if the whole expression of `-k` selects nothing.
    words = set(re.findall(r"[^\s()]+", config.option.keyword)) - {"and", "or", "not"}
    if unknown := sorted(word for word in words if not any(word.lower() in item.nodeid.lower() for item in items)):
        raise pytest.UsageError("filters that match no test: " + ", ".join(unknown))
