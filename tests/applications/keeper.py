"""Tests the requests that ClickHouse sends to its own Keeper, on a standalone server and on each of three.

The client here speaks the protocol itself, because no library knows all of these requests. It counts on what ClickHouse
counts on: the form of each answer, also of failed ones, and no byte too many. Each test has its own znode.
"""

import shutil
import struct
import sys

import wire
from servers import Ensemble, Server, scratch_directory
from wire import STAT, STAT_FIELDS, acl, create, text

CREATE, DELETE, EXISTS, GET, SET, SET_ACL, LIST_NAMES, LIST = 1, 2, 3, 4, 5, 7, 8, 12
CHECK, MULTI, MULTI_READ = 13, 14, 22
AUTH = 100
FILTERED_LIST, CHECK_NOT_EXISTS, CREATE_IF_NOT_EXISTS, REMOVE_RECURSIVE = 500, 501, 502, 503
CHECK_STAT, TRY_REMOVE, LIST_WITH_STAT_AND_DATA = 504, 505, 506
ALL, PERSISTENT, EPHEMERAL = 0, 1, 2
OK, ROLLED_BACK, MARSHALLING, UNIMPLEMENTED, BAD_ARGUMENTS = 0, -2, -5, -6, -8
NO_NODE, NO_AUTH, BAD_VERSION, NODE_EXISTS, NOT_EMPTY = -101, -102, -103, -110, -111
INVALID_ACL, AUTH_FAILED = -114, -115
ANY = -1

DELETED, CHANGED, CHILDREN_CHANGED = 2, 3, 4


def versioned(path: str, version: int = ANY) -> bytes:
    return text(path) + struct.pack(">i", version)


def watched(path: str, watch: bool = False) -> bytes:
    return text(path) + bytes([watch])


def listed(path: str, kind: int = ALL, watch: bool = False, details: tuple[bool, bool] | None = None) -> bytes:
    return watched(path, watch) + bytes([kind, *(details or ())])


def stat_of(path: str, expected: int = ANY, **fields: int) -> bytes:
    return versioned(path, expected) + STAT.pack(*(fields.get(name, ANY) for name in STAT_FIELDS))


class Client(wire.Client):
    """A session. Unless `as_keeper` is false, it begins like one of ClickHouse."""

    def __init__(self, server: str, as_keeper: bool = True) -> None:
        super().__init__(server)
        if as_keeper:
            self.flags = self.read("/keeper/feature_flags")

    def read(self, path: str, error: int = OK) -> bytes:
        answer = self.do(GET, watched(path), error)
        if error != OK:
            return b""
        data = answer.take(answer.int())
        assert answer.stat()["length"] == len(data)
        answer.ends()
        return data

    def make(self, *paths: str) -> None:
        for path in paths:
            assert self.do(CREATE, create(path)).text() == path

    def exists(self, path: str) -> bool:
        return self.ask(EXISTS, watched(path))[0] == OK

    def write(self, *parts: tuple[int, bytes]) -> list[int | str]:
        """Sends a multi. Returns the path or error of each part."""
        results: list[int | str] = []
        for part, error, answer in self.several(MULTI, *parts):
            if part == -1:
                assert answer.int() == error
            elif part in (CREATE, CREATE_IF_NOT_EXISTS):
                results.append(answer.text())
                continue
            elif part == SET:
                answer.stat()
            results.append(error)
        return results


def features(client: Client, other: Client, root: str) -> None:
    """test_keeper_feature_flags_config, test_keeper_api_version_config"""
    named = {8 * byte + bit for byte, value in enumerate(client.flags) for bit in range(8) if value & 0x80 >> bit}
    assert named >= set(range(11)) | {13, 14}, named
    assert client.read("/keeper/api_version") == b"3"
    # test_keeper_max_request_size: the limit of a multiRead, only for those who have asked for the features.
    assert client.read("/keeper/max_request_size") == b"16777216"
    other.do(GET, watched("/keeper/max_request_size"), NO_NODE)
    assert not client.exists("/keeper"), "these are no znodes"


def only_for_those_who_ask(client: Client, other: Client, root: str) -> None:
    """Everybody else gets Apache's answers."""
    client.make(f"{root}/a")
    part = struct.pack(">ibi", GET, 0, -1) + watched(f"{root}/none")
    answer = other.do(MULTI_READ, part + struct.pack(">ibi", -1, 1, -1))
    assert answer.take(13) == struct.pack(">ibii", -1, 0, NO_NODE, NO_NODE), "a failed read has type -1 and a body"
    part = struct.pack(">ibi", CREATE_IF_NOT_EXISTS, 0, -1) + create(f"{root}/b")
    other.do(MULTI, part + struct.pack(">ibi", -1, 1, -1), MARSHALLING)
    other.do(FILTERED_LIST, listed(root), UNIMPLEMENTED)
    try:
        other.receive()
        raise AssertionError("the connection is still open")
    except EOFError:
        pass


def a_real_znode_of_that_name(client: Client, other: Client, root: str) -> None:
    """Somebody has made it, and all can read it."""
    assert client.write((CREATE_IF_NOT_EXISTS, create("/keeper")), (CREATE, create("/keeper/feature_flags", "mine")))
    try:
        assert other.read("/keeper/feature_flags") == client.read("/keeper/feature_flags") == b"mine"
    finally:
        client.do(REMOVE_RECURSIVE, versioned("/keeper", 2))
    assert other.read("/keeper/feature_flags") == client.flags


def lists_of_one_kind(client: Client, other: Client, root: str) -> None:
    """TestListRequestTypes"""
    client.make(f"{root}/a", f"{root}/b")
    client.do(CREATE, create(f"{root}/e", flags=1))
    for kind, expected in ((ALL, "abe"), (PERSISTENT, "ab"), (EPHEMERAL, "e")):
        answer = client.do(FILTERED_LIST, listed(root, kind))
        assert sorted(answer.texts()) == list(expected)
        assert answer.stat()["children"] == 3
        answer.ends()
    client.do(FILTERED_LIST, listed(f"{root}/none"), NO_NODE)
    client.do(FILTERED_LIST, listed(root, 3), MARSHALLING)


def lists_with_stats_and_data(client: Client, other: Client, root: str) -> None:
    """TestGetChildrenWithStatsAndData"""
    for name in "abc":
        client.do(CREATE, create(f"{root}/{name}", f"data of {name}"))
    for stats, data in ((False, False), (True, False), (False, True), (True, True)):
        answer = client.do(LIST_WITH_STAT_AND_DATA, listed(root, details=(stats, data)))
        names = answer.texts()
        assert sorted(names) == list("abc") and answer.stat()["children"] == 3
        assert [stat["length"] for stat in answer.stats()] == [9] * (3 if stats else 0)
        assert answer.texts() == [f"data of {name}" for name in names if data]
        answer.ends()
    # The data of a child is secret, its name is not.
    client.do(CREATE, create(f"{root}/secret", acls=acl((31, "digest", "a:b"))))
    client.do(LIST_WITH_STAT_AND_DATA, listed(root, details=(False, True)), NO_AUTH)
    client.do(FILTERED_LIST, listed(root, PERSISTENT), NO_AUTH)
    assert len(client.do(FILTERED_LIST, listed(root)).texts()) == 4


def many_reads_at_once(client: Client, other: Client, root: str) -> None:
    """TestMultiWatches"""
    client.do(CREATE, create(f"{root}/a", "data"))
    reads = [
        (GET, watched(f"{root}/a", True)),
        (GET, watched(f"{root}/none")),
        (EXISTS, watched(f"{root}/a")),
        (EXISTS, watched(f"{root}/none")),
        (LIST_NAMES, watched(root)),
        (LIST, watched(root, True)),
        (FILTERED_LIST, listed(root)),
        (LIST_WITH_STAT_AND_DATA, listed(root, details=(False, True))),
    ]
    found = []
    for part, error, answer in client.several(MULTI_READ, *reads):
        if error == OK:
            content = {GET: [answer.text], EXISTS: []}.get(part, [answer.texts])
            found.append((part, [take() for take in content]))
            if part != LIST_NAMES:
                answer.stat()
            if part == LIST_WITH_STAT_AND_DATA:
                assert (answer.stats(), answer.texts()) == ([], ["data"])
        else:
            # A failed read has its own type, and no body.
            found.append((part, error))
    names = [["a"]]
    assert found == [
        (GET, ["data"]),
        (GET, NO_NODE),
        (EXISTS, []),
        (EXISTS, NO_NODE),
        (LIST_NAMES, names),
        (LIST, names),
        (FILTERED_LIST, names),
        (LIST_WITH_STAT_AND_DATA, names),
    ], found
    client.do(DELETE, versioned(f"{root}/a"))
    assert sorted(client.events) == [(DELETED, f"{root}/a"), (CHILDREN_CHANGED, root)], client.events


def creates_if_missing(client: Client, other: Client, root: str) -> None:
    """What ClickHouse uses for the parents of a path."""
    whole_path = [(CREATE_IF_NOT_EXISTS, create(f"{root}/{path}", "new")) for path in ("a", "a/b", "a/b/c")]
    paths = [f"{root}/a", f"{root}/a/b", f"{root}/a/b/c"]
    client.make(paths[0])
    for _ in range(2):
        assert client.write(*whole_path) == paths
        assert client.do(CREATE_IF_NOT_EXISTS, create(paths[2], "newer")).text() == paths[2]
    assert (client.read(paths[0]), client.read(paths[2])) == (b"", b"new"), "an existing znode stays as it is"
    client.do(CREATE_IF_NOT_EXISTS, create(f"{root}/none/a"), NO_NODE)
    client.do(CREATE_IF_NOT_EXISTS, create(f"{root}/a", flags=2), BAD_ARGUMENTS)
    # A part that finds its znode does not use up the answer of another.
    parts = [(CREATE_IF_NOT_EXISTS, create(paths[0])), (CREATE, create(f"{root}/x"))]
    assert client.write(*parts) == [paths[0], f"{root}/x"]


def checks(client: Client, other: Client, root: str) -> None:
    """TestCheckNotExistsRequest, TestCheckStat"""
    path, other_path = f"{root}/a", f"{root}/b"
    client.make(path)
    for check, error in (
        ((CHECK_NOT_EXISTS, versioned(f"{root}/none")), OK),
        ((CHECK_NOT_EXISTS, versioned(path)), NODE_EXISTS),
        ((CHECK_NOT_EXISTS, versioned(path, 0)), NODE_EXISTS),
        ((CHECK_NOT_EXISTS, versioned(path, 1)), OK),
        ((CHECK_STAT, stat_of(path)), OK),
        ((CHECK_STAT, stat_of(path, 0, version=0, children=0, owner=0)), OK),
        ((CHECK_STAT, stat_of(path, 1)), BAD_VERSION),
        ((CHECK_STAT, stat_of(path, length=1)), BAD_VERSION),
        ((CHECK_STAT, stat_of(path, pzxid=1)), BAD_VERSION),
        ((CHECK_STAT, stat_of(f"{root}/none")), NO_NODE),
    ):
        client.do(*check, error)
        expected = [OK, other_path] if error == OK else [error, ROLLED_BACK]
        assert client.write(check, (CREATE, create(other_path))) == expected, check
        assert client.exists(other_path) == (error == OK)
        client.do(TRY_REMOVE, versioned(other_path))


def removes_subtrees(client: Client, other: Client, root: str) -> None:
    """TestRemoveRecursiveRequest"""
    top = f"{root}/a"

    def plant() -> None:
        client.make(top, f"{top}/b", f"{top}/b/c", f"{top}/d")
        client.do(CREATE, create(f"{top}/d/e", flags=1))

    plant()
    client.do(REMOVE_RECURSIVE, versioned(top, 4), NOT_EMPTY)
    client.do(REMOVE_RECURSIVE, versioned("/", 100), BAD_ARGUMENTS)
    client.do(REMOVE_RECURSIVE, versioned("/zookeeper", 100), BAD_ARGUMENTS)
    client.do(EXISTS, watched(f"{top}/b/c", True))
    client.do(REMOVE_RECURSIVE, versioned(top, 5)).ends()
    assert client.events == [(DELETED, f"{top}/b/c")]
    assert not client.exists(top) and client.exists(root)
    client.do(REMOVE_RECURSIVE, versioned(top, 5)).ends()
    client.do(REMOVE_RECURSIVE, versioned(f"{root}/none/a", 5)).ends()
    # It sees the earlier parts of its transaction, and the later ones see it.
    plant()
    parts = [(CREATE, create(f"{top}/f")), (REMOVE_RECURSIVE, versioned(top, 6)), (CREATE, create(top, "again"))]
    assert client.write(*parts) == [f"{top}/f", OK, top]
    assert client.read(top) == b"again"
    # Nothing is removed if a later part fails.
    assert client.write((REMOVE_RECURSIVE, versioned(top, 1)), (CHECK, versioned(top))) == [OK, NO_NODE]
    assert client.exists(top)
    # Like a client that deletes one znode after the other, it needs the permission of each parent.
    client.do(CREATE, create(f"{top}/kept", acls=acl((1, "world", "anyone"), (4, "world", "anyone"))))
    client.make(f"{top}/kept/g")
    client.do(REMOVE_RECURSIVE, versioned(top, 9), NO_AUTH)


def removes_if_possible(client: Client, other: Client, root: str) -> None:
    """TestTryRemove"""
    top = f"{root}/a"
    client.make(top, f"{top}/b")
    client.do(TRY_REMOVE, versioned(f"{root}/none")).ends()
    client.do(TRY_REMOVE, versioned(f"{top}/b", 7)).ends()
    client.do(TRY_REMOVE, versioned(top)).ends()
    assert client.exists(f"{top}/b"), "it has another version, and its parent has a child"
    assert client.write(*((TRY_REMOVE, versioned(path)) for path in (top, f"{top}/b", top))) == [OK, OK, OK]
    assert not client.exists(top)


def names_in_sequence(client: Client, other: Client, root: str) -> None:
    """test_keeper_back_to_back"""
    for number in range(3):
        assert client.do(CREATE, create(f"{root}/a", flags=2)).text() == f"{root}/a{number:010}"
    client.do(DELETE, versioned(f"{root}/a0000000002")).ends()
    other_client = Client("{}:{}".format(*client.socket.getpeername()))
    assert other_client.do(CREATE, create(f"{root}/b", flags=3)).text() == f"{root}/b0000000003", "no number comes back"
    client.do(EXISTS, watched(f"{root}/b0000000003", True))
    other_client.close()
    assert not client.exists(f"{root}/b0000000003"), "it ends with its session"
    assert client.events == [(DELETED, f"{root}/b0000000003")]


def one_event_for_each_watch(client: Client, other: Client, root: str) -> None:
    """test_keeper_watches"""
    path = f"{root}/a"
    client.make(path)
    client.do(GET, watched(path, True))
    change = text(path) + text("new")
    client.do(SET, change + struct.pack(">i", 7), BAD_VERSION)
    assert client.write((SET, change + struct.pack(">i", ANY)), (CHECK, versioned(path, 7))) == [OK, BAD_VERSION]
    assert client.read(path) == b"" and not client.events, "nothing has changed"
    for _ in range(2):
        assert client.write((SET, change + struct.pack(">i", ANY))) == [OK]
        assert client.events == [(CHANGED, path)]


def permissions(client: Client, other: Client, root: str) -> None:
    """test_keeper_auth"""
    path = f"{root}/a"
    client.do(AUTH, struct.pack(">i", 0) + text("digest") + text("user:password")).ends()
    client.do(CREATE, create(path, "secret", acls=acl((31, "auth", ""))))
    assert client.read(path) == b"secret"
    other.do(GET, watched(path), NO_AUTH)
    other.do(AUTH, struct.pack(">i", 0) + text("digest") + text("user:password")).ends()
    assert other.read(path) == b"secret"
    # Each permission is for its own requests. To delete a znode, a client needs that of the parent.
    for name, perms, refused in (
        ("no-read", 30, (GET, lambda path: watched(path))),
        ("no-write", 29, (SET, lambda path: text(path) + text("new") + struct.pack(">i", ANY))),
        ("no-create", 27, (CREATE, lambda path: create(f"{path}/b"))),
        ("no-delete", 23, (DELETE, lambda path: versioned(f"{path}/a"))),
    ):
        path, (op, body) = f"{root}/{name}", refused
        client.do(CREATE, create(path, acls=acl((31, "auth", ""))))
        client.make(f"{path}/a")
        client.do(SET_ACL, text(path) + acl((perms, "auth", "")) + struct.pack(">i", 0)).stat()
        client.do(op, body(path), NO_AUTH)
    client.do(CREATE, create(f"{root}/b", acls=acl((31, "unknown", "a"))), INVALID_ACL)
    # A refused login ends the connection.
    other.do(AUTH, struct.pack(">i", 0) + text("world") + text("anyone"), AUTH_FAILED)


def reads_beside_lost_writers(client: Client, other: Client, root: str) -> None:
    """test_keeper_read_during_close"""
    address, path = "{}:{}".format(*client.socket.getpeername()), f"{root}/a"
    client.make(path)
    for number in range(200):
        writer = Client(address, as_keeper=False)
        writer.send(struct.pack(">ii", 1, SET) + text(path) + text(f"{number}") + struct.pack(">i", ANY))
        writer.socket.close()
        client.read(path)


TESTS = [
    features,
    names_in_sequence,
    one_event_for_each_watch,
    permissions,
    reads_beside_lost_writers,
    only_for_those_who_ask,
    a_real_znode_of_that_name,
    lists_of_one_kind,
    lists_with_stats_and_data,
    many_reads_at_once,
    creates_if_missing,
    checks,
    removes_subtrees,
    removes_if_possible,
]


def run_tests(server: str) -> int:
    failed = 0
    for test in TESTS:
        client, other = Client(server), Client(server, as_keeper=False)
        root = f"/keeper-{test.__name__}-{client.id:x}"
        client.make(root)
        try:
            test(client, other, root)
            print(f"ok      {test.__name__}")
        except (AssertionError, EOFError, OSError) as error:
            failed += 1
            print(f"FAILED  {test.__name__}: {type(error).__name__} {error}, line {error.__traceback__.tb_lineno}")
        client.socket.close()
        other.socket.close()
    return failed


def main() -> int:
    root = scratch_directory("keeper.")
    with Server(f"{root}/alone").start("ringkeeper") as alone, Ensemble(root, ["ringkeeper"] * 3) as ensemble:
        ensemble.wait_until_all_serve()
        for server in (alone, *ensemble.servers):
            print(f"{server.mode()}, in {server.directory}:")
            if run_tests(server.address()) or not server.mode():
                return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
