"""Replaces servers in a secured ensemble of Apache 3.8, Apache 3.9 and ringkeeper, while clients write.

The servers use TLS and log in to each other. The clients, kazoo and Apache's Java client, use TLS with a certificate,
and must log in too. Two more ensembles have an observer that learns from a follower.
"""

import contextlib
import os
import pathlib
import shutil

from mixed import (
    JavaLoad,
    Load,
    Mastered,
    assert_same_digests,
    assert_same_trees,
    observed,
    replace,
)
from servers import HERE, Ensemble, Server, free_port, scratch_directory

STORES = HERE.parent / "golden/tls"
MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"
JAAS = f"""
Server {{ {MODULE} user_bob="bobsecret"; }};
Client {{ {MODULE} username="bob" password="bobsecret"; }};
QuorumServer {{ {MODULE} user_zk="zksecret"; }};
QuorumLearner {{ {MODULE} username="zk" password="zksecret"; }};
"""
# The index of a server, and its new kind. After two turns, all servers are ringkeeper. After five, all are Apache. At
# the end, each server has its first kind again.
TURNS = [(0, "ringkeeper"), (1, "ringkeeper"), (2, "3.9"), (0, "3.8"), (1, "3.9"), (2, "ringkeeper")]


def stores(prefix, key_store="server.p12"):
    lines = []
    for store, name in [("keyStore", key_store), ("trustStore", "trust.p12")]:
        lines += [f"{prefix}.{store}.location={STORES / name}", f"{prefix}.{store}.password=changeit"]
    return lines


class SecuredServer(Server):
    options = {
        "use_ssl": True,
        "ca": str(STORES / "ca.pem"),
        "certfile": str(STORES / "bob.pem"),
        "keyfile": str(STORES / "bob.pem"),
        "sasl_options": {"mechanism": "DIGEST-MD5", "username": "bob", "password": "bobsecret"},
    }

    def __init__(self, root, number):
        super().__init__(root, number)
        self.secure_port = free_port()

    def address(self):
        return f"localhost:{self.secure_port}"

    def settings(self, kind):
        login = f"java.security.auth.login.config={self.root}/jaas.conf"
        lines = [
            f"secureClientPort={self.secure_port}", "secureClientPortAddress=127.0.0.1", *stores("ssl"),
            "ssl.enabledProtocols=TLSv1.2,TLSv1.3", "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
            "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider", "sessionRequireClientSASLAuth=true",
            "sslQuorum=true", *stores("ssl.quorum"), "quorum.auth.enableSasl=true", "quorum.auth.learnerRequireSasl=true",
            "quorum.auth.serverRequireSasl=true", "audit.enable=true",
        ]
        if kind == "ringkeeper":
            return [*lines, "fips-mode=false", login], []
        return lines, [f"-D{login}", "-Dzookeeper.fips-mode=false"]


class SecuredMaster(Mastered, SecuredServer):
    def settings(self, kind):
        lines, flags = super().settings(kind)
        # FIPS mode forbids the logins, so it is off. Without it, servers compare their address with the one in the
        # certificate, which is different here.
        return [*lines, "ssl.quorum.hostnameVerification=false"], flags


def write_passwords(root):
    jaas = pathlib.Path(root, "jaas.conf")
    jaas.write_text(JAAS)
    jaas.chmod(0o600)
    return jaas


def observe(root):
    for kinds in [["ringkeeper", "3.8", "ringkeeper", "3.9"], ["3.9", "3.9", "3.9", "ringkeeper"]]:
        place = os.path.join(root, f"observed-by-{kinds[3]}")
        os.mkdir(place)
        write_passwords(place)
        observed(place, kinds, SecuredMaster)


def main():
    root = scratch_directory("secured.")
    jaas = write_passwords(root)
    with Ensemble(root, ["3.8", "3.9", "ringkeeper"], SecuredServer) as ensemble, contextlib.ExitStack() as at_end:
        ensemble.wait_until_all_serve()
        load = Load(ensemble.addresses(), **SecuredServer.options)
        load.start()
        flags = ["client.secure=true", "clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty", "fips-mode=false", *stores("ssl")]
        java = JavaLoad(root, ensemble.addresses(),
                        [f"-Djava.security.auth.login.config={jaas}", *(f"-Dzookeeper.{flag}" for flag in flags)])
        at_end.callback(java.kill)
        for index, kind in TURNS:
            replace(ensemble, ensemble.servers[index], kind, [load, java])
            print(f"secured: {' '.join(server.kind for server in ensemble.servers)}", flush=True)
        load.finish()
        said = java.finish()
        assert_same_trees(ensemble)
        assert_same_digests(ensemble)
        print(f"secured, {len(TURNS)} servers replaced: {len(load.acknowledged)} acknowledged writes, none lost; {said}")
    observe(root)
    shutil.rmtree(root)


if __name__ == "__main__":
    main()
