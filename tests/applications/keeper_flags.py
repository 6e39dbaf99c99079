"""Does a task for each feature flag that ringkeeper announces, and compares the result with that on Apache's server.

    keeper_flags.py RINGKEEPER APACHE    two addresses. Both servers need extendedTypesEnabled

With a flag, a task sends the requests of ClickHouse's Keeper. Without it, the task sends ZooKeeper's requests for the
same purpose. The data is a replicated table at ten times the usual size, with ACLs, below a chroot that is read-only.
The tasks run in order, on the same table.
"""

import os
import struct
import sys
import time
from collections.abc import Callable, Iterator

import keeper as k
from keeper import ANY, OK
from wire import Answer

CREATE_WITH_STATS, CREATE_CONTAINER, CREATE_TTL, ADD_WATCH = 15, 19, 21, 106
EPHEMERAL, CONTAINER, WITH_TTL = 1, 4, 5
CHROOT = f"/flags-{os.getpid()}"
TABLE = f"{CHROOT}/clickhouse/tables/01/events"
# ClickHouse keeps 10,000 blocks for deduplication, and puts 100 operations into a multi.
BLOCKS = [f"{TABLE}/blocks/202601_{10**19 + n}_{10**19 + n}" for n in range(100_000)]
QUEUE = [f"{TABLE}/queue/queue-{n:010}" for n in range(10_000)]
BATCH = 1_000
# The ACL that ClickHouse gives to its znodes if it has an identity.
OWN = k.acl((31, "auth", ""))
SECRET = f"{TABLE}/secret"

Request = tuple[int, bytes]


def batches(items: list) -> Iterator[list]:
    return (items[first : first + BATCH] for first in range(0, len(items), BATCH))


def create(path: str, data: str = "", flags: int = 0) -> bytes:
    return k.create(path, data, flags, OWN)


def comparable(stat: dict[str, int]) -> tuple[int, ...]:
    """The fields that do not depend on the server."""
    return stat["version"], stat["cversion"], stat["length"], stat["children"], stat["owner"] != 0


class Session(k.Client):
    """A session of ClickHouse's user."""

    def __init__(self, server: str, has_flags: bool) -> None:
        super().__init__(server, as_keeper=has_flags)
        self.has_flags = has_flags
        self.do(k.AUTH, struct.pack(">i", 0) + k.text("digest") + k.text("ann:secret"))

    def each(self, requests: list[Request]) -> Iterator[tuple[int, Answer]]:
        """Pipelines single requests. Yields the error code and the body of each reply."""
        for batch in batches(requests):
            self.socket.sendall(b"".join(k.text(struct.pack(">ii", 1, op) + body) for op, body in batch))
            for _ in batch:
                reply = self.receive()
                xid, _, error = struct.unpack(">iqi", reply[:16])
                assert xid == 1, f"a reply with xid {xid}"
                yield error, Answer(reply[16:])

    def reads(self, requests: list[Request]) -> Iterator[tuple[int, Answer]]:
        """As in ClickHouse, this is one multiRead of any length if the server has it."""
        if not self.has_flags:
            return self.each(requests)
        return ((error, answer) for _, error, answer in self.several(k.MULTI_READ, *requests))

    def write_all(self, requests: list[Request]) -> None:
        for batch in batches(requests):
            assert all(result == OK or isinstance(result, str) for result in self.write(*batch))

    def children(self, path: str) -> list[str]:
        return sorted(self.do(k.LIST, k.watched(path)).texts())

    def change_queue(self) -> list[tuple[int, str]]:
        """Returns the events that this causes."""
        self.write_all([(k.SET, k.text(path) + k.text("done") + struct.pack(">i", ANY)) for path in QUEUE])
        events, self.events = self.events, []
        assert len(events) == len(QUEUE), len(events)
        return sorted(events)


def create_table(session: Session) -> None:
    session.make(CHROOT)
    parents = [f"{CHROOT}/clickhouse", f"{CHROOT}/clickhouse/tables", f"{CHROOT}/clickhouse/tables/01", TABLE]
    parents += [f"{TABLE}/{name}" for name in ("blocks", "queue", "temp", "parts")]
    session.write_all([(k.CREATE, create(path, path[-9:])) for path in parents + BLOCKS + QUEUE])
    session.do(k.CREATE, k.create(SECRET, acls=k.acl((31, "digest", "bob:other"))))
    session.do(k.SET_ACL, k.text(CHROOT) + k.acl((1, "world", "anyone")) + struct.pack(">i", ANY))


def filtered_list(session: Session) -> object:
    """Lists the blocks, and the locks among persistent znodes."""
    temp = f"{TABLE}/temp"
    session.write_all([(k.CREATE, create(f"{temp}/{n}", flags=n % 2 * EPHEMERAL)) for n in range(len(QUEUE))])
    if session.has_flags:
        lists = (k.listed(f"{TABLE}/blocks"), k.listed(temp, k.EPHEMERAL))
        return [sorted(session.do(k.FILTERED_LIST, body).texts()) for body in lists]
    names = session.children(temp)
    stats = session.each([(k.EXISTS, k.watched(f"{temp}/{name}")) for name in names])
    locks = [name for name, (_, answer) in zip(names, stats, strict=True) if answer.stat()["owner"]]
    return [session.children(f"{TABLE}/blocks"), locks]


def multi_read(session: Session) -> object:
    """Reads all blocks, as the cleanup does after a start, and the queue. One znode is missing, and one protected."""
    replies = session.reads([(k.GET, k.watched(path)) for path in [f"{TABLE}/none", SECRET, *BLOCKS, *QUEUE]])
    return [error or (answer.text(), comparable(answer.stat())) for error, answer in replies]


def failures(session: Session, multis: list[list[Request]]) -> list[list[int]]:
    """Sends the multis. Returns the errors of each one, without those of parts that were only rolled back."""
    ignored = (OK, k.ROLLED_BACK)
    return [[one for one in session.write(*parts) if isinstance(one, int) and one not in ignored] for parts in multis]


def check_not_exists(session: Session) -> object:
    """Checks that blocks are new. Without the flag, ClickHouse creates and deletes each one."""

    def checks(paths: list[str]) -> list[Request]:
        if session.has_flags:
            return [(k.CHECK_NOT_EXISTS, k.versioned(path)) for path in paths]
        return [part for path in paths for part in ((k.CREATE, create(path)), (k.DELETE, k.versioned(path)))]

    new = [f"{path}-new" for path in BLOCKS[:BATCH]]
    found = failures(session, [checks(new), checks([*new, BLOCKS[0]])])
    assert found == [[], [k.NODE_EXISTS]], found
    return found


def create_if_not_exists(session: Session) -> object:
    """Creates the ancestors of paths. With the flag, ClickHouse begins at the top, where it may not create znodes."""
    paths = [f"{TABLE}/parts/{n % 10}/{n}" for n in range(BATCH)]
    for path in paths:
        ancestors = [path[:end] for end, letter in enumerate(f"{path}/") if letter == "/" and end > len(CHROOT)]
        if session.has_flags:
            assert session.write(*((k.CREATE_IF_NOT_EXISTS, create(one)) for one in ancestors)) == ancestors
        else:
            errors = {error for error, _ in session.each([(k.CREATE, create(one)) for one in ancestors[-2:]])}
            assert errors <= {OK, k.NODE_EXISTS}, errors
    return [session.children(f"{TABLE}/parts/{n}") for n in range(10)], session.read(TABLE)


def multi_watches(session: Session) -> object:
    """Reads and watches each entry of the queue."""
    for error, answer in session.reads([(k.GET, k.watched(path, True)) for path in QUEUE]):
        assert error == OK and answer.text() and answer.stat()
    return session.change_queue()


def check_stat(session: Session) -> object:
    """Checks that entries are unchanged. Apache can compare only the version."""

    def check(path: str, version: int) -> Request:
        if session.has_flags:
            return k.CHECK_STAT, k.stat_of(path, version=version, children=0)
        return k.CHECK, k.versioned(path, version)

    unchanged = [check(path, 0) for path in BLOCKS[:BATCH]]
    found = failures(session, [unchanged, [*unchanged, check(QUEUE[0], 7)], [check(SECRET, 0)]])
    assert found[:2] == [[], [k.BAD_VERSION]], found
    return found


def persistent_watches(session: Session) -> object:
    """Watches the whole queue. Apache has the same request."""
    session.do(ADD_WATCH, k.text(f"{TABLE}/queue") + struct.pack(">i", 1))
    return session.change_queue(), session.change_queue()


def creates(op: int, flags: int, ending: bytes = b"") -> Callable[[Session], object]:
    """A task for a kind of create that Apache has too, and whose reply has a stat."""

    def task(session: Session) -> object:
        requests = [(op, create(f"{TABLE}/parts/{op}-{n}", "data", flags) + ending) for n in range(BATCH)]
        requests += [requests[0], (op, create(f"{CHROOT}/refused", "", flags) + ending)]
        found = [error or (answer.text(), comparable(answer.stat())) for error, answer in session.each(requests)]
        assert [one for one in found if isinstance(one, int)] == [k.NODE_EXISTS, k.NO_AUTH], found[-3:]
        return found

    return task


def try_remove(session: Session) -> object:
    """Removes old blocks, of which some are gone, and a znode with children."""
    paths = [*BLOCKS[: len(QUEUE)], *BLOCKS[:10], f"{TABLE}/queue"]
    if session.has_flags:
        session.write_all([(k.TRY_REMOVE, k.versioned(path)) for path in paths])
    else:
        list(session.each([(k.DELETE, k.versioned(path)) for path in paths]))
    return session.children(f"{TABLE}/blocks"), session.children(TABLE)


def list_with_stat_and_data(session: Session) -> object:
    """Reads all blocks with their parent's list."""
    blocks = f"{TABLE}/blocks"
    if session.has_flags:
        answer = session.do(k.LIST_WITH_STAT_AND_DATA, k.listed(blocks, details=(True, True)))
        names, _, stats, data = answer.texts(), answer.stat(), answer.stats(), answer.texts()
        return sorted(zip(names, data, map(comparable, stats), strict=True))
    names = session.children(blocks)
    replies = session.each([(k.GET, k.watched(f"{blocks}/{name}")) for name in names])
    return [(name, one.text(), comparable(one.stat())) for name, (_, one) in zip(names, replies, strict=True)]


def max_request_size(session: Session) -> object:
    """ClickHouse refuses its own requests above the announced size. That must admit what works with Apache."""
    if session.has_flags:
        all_blocks = sum(len(k.watched(path)) + 9 for path in BLOCKS)
        assert int(session.read("/keeper/max_request_size")) > all_blocks
    session.do(k.CREATE, create(f"{TABLE}/large", "a" * 1_048_000))
    return session.read(f"{TABLE}/large")


def remove_recursive(session: Session) -> object:
    """Drops a small subtree and a large one. If the server refuses, ClickHouse does the same as without the flag."""

    def remove(path: str) -> None:
        if session.has_flags:
            error, _ = session.ask(k.REMOVE_RECURSIVE, k.versioned(path, 1_000_000))
            if error != k.NOT_EMPTY:
                assert error == OK, error
                return
        session.write_all([(k.DELETE, k.versioned(f"{path}/{name}")) for name in session.children(path)])
        session.do(k.DELETE, k.versioned(path))

    for path in (f"{TABLE}/parts/0", f"{TABLE}/temp", f"{TABLE}/blocks"):
        remove(path)
    return session.children(TABLE), session.children(f"{TABLE}/parts")


# The bit of each flag, its name, and its task.
TASKS = [
    (0, "FILTERED_LIST", filtered_list),
    (1, "MULTI_READ", multi_read),
    (2, "CHECK_NOT_EXISTS", check_not_exists),
    (3, "CREATE_IF_NOT_EXISTS", create_if_not_exists),
    (5, "MULTI_WATCHES", multi_watches),
    (6, "CHECK_STAT", check_stat),
    (7, "PERSISTENT_WATCHES", persistent_watches),
    (8, "CREATE_WITH_STATS", creates(CREATE_WITH_STATS, 0)),
    (10, "LIST_WITH_STAT_AND_DATA", list_with_stat_and_data),
    (12, "CREATE_TTL", creates(CREATE_TTL, WITH_TTL, struct.pack(">q", 3_600_000))),
    (13, "CREATE_CONTAINER", creates(CREATE_CONTAINER, CONTAINER)),
    (14, "MAX_REQUEST_SIZE", max_request_size),
    (9, "TRY_REMOVE", try_remove),
    (4, "REMOVE_RECURSIVE", remove_recursive),
]


def results(server: str, has_flags: bool) -> Iterator[tuple[object, float]]:
    """The result and the seconds of each task. All tasks use one session, which must last."""
    session = Session(server, has_flags)
    if has_flags:
        announced = {bit for bit in range(8 * len(session.flags)) if session.flags[bit // 8] & 0x80 >> bit % 8}
        assert announced == {bit for bit, _, _ in TASKS}, f"each of the flags {announced} needs a task"
    create_table(session)
    for _, _, task in TASKS:
        began = time.monotonic()
        yield task(session), time.monotonic() - began
    session.close()


def main() -> int:
    # One server after the other, because a session sends no pings.
    ours, apaches = list(results(sys.argv[1], has_flags=True)), list(results(sys.argv[2], has_flags=False))
    failed = False
    for (_, name, _), (found, seconds), (expected, apaches_seconds) in zip(TASKS, ours, apaches, strict=True):
        print(f"{'ok    ' if found == expected else 'FAILED'} {seconds:5.1f} s, Apache {apaches_seconds:5.1f} s  {name}")
        if found != expected:
            failed = True
            print(f"       {found!r:.300}\n       Apache: {expected!r:.300}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
