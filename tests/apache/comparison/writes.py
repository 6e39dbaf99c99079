"""Checks that each server has each acknowledged write, once and in its writer's order."""

from typing import Any

from servers import Server
from wire import EXISTS, NO_NODE, OK, SYNC, Client, text


def violations(servers: list[Server], run: str, report: dict[str, Any]) -> list[str]:
    writers = {name: seen for name, seen in report["clients"].items() if seen["acknowledged"]}
    assert writers, "no write was acknowledged"
    found = [f"a write of {name} was applied twice" for name, seen in writers.items() if seen["applied_twice"]]
    for server in servers:
        client = Client(server.address())
        client.do(SYNC, text("/"))
        for name, seen in writers.items():
            # Client.java makes these names.
            zxids = [czxid(client, f"/{run}-writes/{name}-{number}") for number in range(seen["acknowledged"])]
            if None in zxids:
                found.append(f"{server} has lost {zxids.count(None)} writes of {name}")
            elif zxids != sorted(zxids):
                found.append(f"{server} has reordered the writes of {name}")
        client.close()
    return found


def czxid(client: Client, path: str) -> int | None:
    error, answer = client.ask(EXISTS, text(path) + bytes([False]))
    assert error in (OK, NO_NODE), f"error {error} for {path}"
    return answer.stat()["czxid"] if error == OK else None
