"""See handback.sh. Arguments: version, directory of the snapshot, directory of the golden files."""

import difflib
import logging
import os
import pathlib
import shutil
import sys
import tempfile

from apache_server import Apache, dump
from lost import assert_kept

VERSION, SNAPSHOTS, GOLDEN = sys.argv[1], pathlib.Path(sys.argv[2]), pathlib.Path(sys.argv[3])


def main():
    logging.disable(logging.CRITICAL)
    data = tempfile.mkdtemp()
    shutil.copytree(SNAPSHOTS, pathlib.Path(data, "version-2"))
    server = Apache(VERSION, data, extended_types=True)
    server.start()
    try:
        found = dump(server.client(auth=[("digest", "super:super")]))
        metrics = server.metrics()
        said = server.output()
    finally:
        server.stop()
    shutil.rmtree(data)

    expected = (GOLDEN / "dump.txt").read_text()
    lines = difflib.unified_diff(expected.splitlines(), found.splitlines(), "expected", "found", lineterm="", n=0)
    print("\n".join(lines))
    assert_kept(found == expected, "see the difference")
    assert_kept(metrics["zk_digest_mismatches_count"] == "0", f"digests differ, {metrics}")
    assert_kept("igest" not in said and "problem reading snap" not in said, said)
    print(f"Apache {metrics['zk_version'].split(',')[0]} read {metrics['zk_znode_count']} znodes from", end=" ")
    print(", ".join(sorted(file.name for file in SNAPSHOTS.iterdir())))
    sys.stdout.flush()
    # The open client still tries to reconnect, so the process must end at once.
    os._exit(0)


main()
