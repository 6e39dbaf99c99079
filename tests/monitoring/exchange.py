"""Copies the state of an Apache server to ringkeeper over HTTP, and then the state of ringkeeper to the Apache server.

    exchange.py CLIENTS ADMIN CLIENTS ADMIN        addresses (host:port), those of the Apache server first

The command `snapshot` of one AdminServer sends the state, and `restore` of the other one loads it. Each znode must keep
its data, ACL and Stat. On both servers, the super user is super:super. admin.sh starts them.
"""

import difflib
import http.client
import json
import sys

from kazoo.client import KazooClient
from kazoo.security import make_acl, make_digest_acl
from servers import dump

LOGIN = {"Authorization": "digest super:super"}


def ask(admin, method, command, body=None):
    connection = http.client.HTTPConnection(admin, timeout=60)
    connection.request(method, f"/commands/{command}", body, LOGIN)
    response = connection.getresponse()
    answer = response.read()
    connection.close()
    if response.status != 200:
        sys.exit(f"exchange: {method} {command} of {admin} is answered with {response.status}: {answer!r}")
    return answer


def connect(clients):
    client = KazooClient(clients, auth_data=[("digest", "super:super")])
    client.start()
    return client


def write(clients, name):
    """Creates znodes with different names, data and ACLs, and changes some of them."""
    client = connect(clients)
    closed = [make_digest_acl("bob", "secret", read=True, write=True), make_acl("ip", "10.0.0.0/8", all=True)]
    client.create(f"/{name}", name.encode())
    client.create(f"/{name}/closed", b"\x00\xff", acl=closed)
    client.create(f"/{name}/große Daten", bytes(range(256)) * 400)
    for _ in range(3):
        client.create(f"/{name}/line-", sequence=True)
    client.delete(f"/{name}/line-0000000003", version=0)
    for number in range(500):
        client.create(f"/{name}/closed/{number}", str(number).encode())
        client.set(f"/{name}", str(number).encode())
    client.set_acls(f"/{name}/line-0000000002", closed)
    client.stop()
    client.close()


def read(clients):
    client = connect(clients)
    # Each server writes /zookeeper/config itself.
    lines = [line for line in dump(client).splitlines() if not line.startswith("/zookeeper/config\t")]
    client.stop()
    client.close()
    return lines


def hand_over(giver, taker, name):
    (clients, admin), (other_clients, other_admin) = giver, taker
    write(clients, name)
    expected = read(clients)
    restored = json.loads(ask(other_admin, "POST", "restore", ask(admin, "GET", "snapshot")))
    found = read(other_clients)
    if restored["error"] is not None or found != expected:
        lines = difflib.unified_diff(expected, found, "given", "taken", lineterm="", n=0)
        sys.exit(f"exchange: {name} differs: {restored}\n" + "\n".join(lines)[:5000])
    print(f"exchange: {len(found)} znodes {name}, all the same")


def main():
    apache, ringkeeper = (sys.argv[1], sys.argv[2]), (sys.argv[3], sys.argv[4])
    hand_over(apache, ringkeeper, "from-apache")
    hand_over(ringkeeper, apache, "from-ringkeeper")


main()
