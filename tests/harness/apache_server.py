"""Helpers for the tests with a standalone Apache server: the server, and a dump of everything that clients can read."""

import signal

from kazoo import security
from servers import Server


def dump(client):
    """One line for each znode: path, data (in hex, or `null`), the fields of the Stat, and the ACL."""
    lines, paths = [], ["/"]
    while paths:
        path = paths.pop()
        acls, _ = client.get_acls(path)
        data, stat = client.get(path)
        data = "null" if data is None else '"' + data.hex() + '"'
        acls = " ".join(f"{acl.perms}:{acl.id.scheme}:{acl.id.id}" for acl in acls)
        lines.append("\t".join([path, data, " ".join(str(field) for field in stat), acls]))
        paths += [path.rstrip("/") + "/" + child for child in client.get_children(path)]
    return "\n".join(sorted(lines)) + "\n"


class Apache(Server):
    """A standalone Apache server with the directory `data`. The super user is super:super."""

    tuning = ("preAllocSize=64",)

    def __init__(self, version, data, *lines, extended_types=False):
        super().__init__(data)
        self.kind, self.lines, self.extended_types = version, lines, extended_types

    def settings(self, kind):
        super_user = security.make_digest_acl_credential("super", "super")
        flags = [f"-Dzookeeper.DigestAuthenticationProvider.superDigest={super_user}"]
        return [], flags + (["-Dzookeeper.extendedTypesEnabled=true"] if self.extended_types else [])

    def start(self):
        """Returns when the server serves."""
        super().start(self.kind, self.lines).__enter__()

    def stop(self, how=signal.SIGTERM):
        super().stop(how)

    def crash(self):
        self.stop(signal.SIGKILL)

    def client(self, auth=()):
        # A starting Apache server may accept a connection and never answer. kazoo waits for the session timeout divided
        # by the number of addresses. With a single address, the session would have expired by then.
        return super().client(hosts=",".join([self.address()] * 4), timeout=40, auth_data=list(auth))
