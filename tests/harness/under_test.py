"""Helpers for takeover.py and swap.py, which replace a running server by another one with the same data."""

import difflib
import os
import subprocess
import time

from apache_server import dump
from kazoo import security
from kazoo.client import KazooState
from lost import assert_kept
from servers import wait

WAIT_SECONDS_MAX = 60
SUPER = ("digest", "super:super")


class Ringkeeper:
    """The server under test, with the zoo.cfg of an Apache server. The super user is super:super here too."""

    def __init__(self, script, config):
        super_user = security.make_digest_acl_credential("super", "super")
        flags = f"-Dzookeeper.DigestAuthenticationProvider.superDigest={super_user}"
        self._script, self._config, self._environment = script, config, {**os.environ, "SERVER_JVMFLAGS": flags}

    def _run(self, command):
        subprocess.run([self._script, command, self._config], env=self._environment, check=True, timeout=60,
                       stdout=subprocess.DEVNULL)

    def start(self):
        self._run("start")

    def stop(self):
        self._run("stop")

    def crash(self):
        self._run("crash")


class Live:
    """A client that must keep its session when the server changes. (kazoo's watches end with the connection.)"""

    def __init__(self, client):
        self._client, self._session, self._states = client, client.client_id, []
        client.add_listener(self._states.append)

    def assert_it_goes_on(self):
        """Waits until the client is connected, and checks that its session is still the same."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        # `client_id` is `None` while the client is not connected.
        while (found := self._client.client_id) is None:
            assert time.monotonic() < deadline, f"not connected again: {self._states}"
            time.sleep(0.02)
        assert found == self._session, f"{self._session} has become {found}: {self._states}"
        assert KazooState.LOST not in self._states, self._states


def read_all(server):
    client = server.client(auth=[SUPER])
    text = dump(client)
    client.stop()
    client.close()
    return text


def assert_same(expected, found, when):
    lines = difflib.unified_diff(expected.splitlines(), found.splitlines(), "expected", "found", lineterm="", n=0)
    assert_kept(found == expected, when + "\n" + "\n".join(lines))


def zxid(server):
    return wait("the zxid", lambda: server.srvr("Zxid"))
