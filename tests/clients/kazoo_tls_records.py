"""An unchanged kazoo gets messages that the server sends together over TLS, without waiting for its next ping.

    kazoo_tls_records.py HOST:PORT STORES

kazoo reads one message and then polls its socket, so it stalls if the last TLS record contains a second one.
"""

import sys
import threading

from kazoo.client import KazooClient

# kazoo pings after about a third of the session timeout, which ends a stall. The deadline is well before that.
SESSION_TIMEOUT_S = 40
DEADLINE_S = 8


def main() -> None:
    address, stores = sys.argv[1:]
    bob = f"{stores}/bob.pem"
    client = KazooClient(address, timeout=SESSION_TIMEOUT_S, use_ssl=True, ca=f"{stores}/ca.pem", certfile=bob, keyfile=bob)
    client.start()
    path = client.create("/records-", b"data", sequence=True)

    # The reads wait for the write, so all replies leave together.
    write = client.set_async(path, b"new")
    reads = [client.get_async(path) for _ in range(20)]
    assert reads[-1].get(timeout=DEADLINE_S) == (b"new", write.get())

    # The event and the reply leave together.
    notified = threading.Event()
    client.get(path, watch=lambda _: notified.set())
    client.delete_async(path).get(timeout=DEADLINE_S)
    assert notified.wait(DEADLINE_S)

    client.stop()
    print("kazoo over TLS: no stall")


if __name__ == "__main__":
    main()
