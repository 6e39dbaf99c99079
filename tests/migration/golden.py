"""Writes new files to tests/golden/apache-VERSION: the data directory of an Apache server, and dump.txt with all data
that a client can read at the end.

    tests/harness/python tests/migration/golden.py VERSION    3.4 to 3.10, see apache.sh

The script fills the server, restarts it, and then changes more data. The restart writes a snapshot, so the directory
has a log, a snapshot, and a newer log. The script removes the zeros that Apache leaves at the end of a log.

Times, session ids and digests differ in each run; no test depends on them.
"""

import logging
import os
import pathlib
import shutil
import signal
import struct
import sys
import tempfile

from contents import first_run, second_run
from servers import Swappable, dump

VERSION = sys.argv[1]
GOLDEN = pathlib.Path(__file__).resolve().parents[1] / f"golden/apache-{VERSION}"


def without_padding(log):
    at = 16
    while at + 12 <= len(log) and log[at + 8 : at + 12] != bytes(4):
        at += 12 + struct.unpack_from("!i", log, at + 8)[0] + 1
    return log[:at]


def main():
    logging.disable(logging.CRITICAL)
    data = tempfile.mkdtemp()
    server = Swappable(data, extended_types=True).serve(VERSION)
    try:
        client, closing = server.client(), server.client()
        first_run(client, closing, with_kinds=VERSION != "3.4")
        closing.stop()
        # The other client is not closed: its session and ephemerals must outlive the server.
        server.serve(VERSION)
        second_run(server.client())
        text = dump(server.client(auth=[("digest", "super:super")]))
    finally:
        server.stop(signal.SIGTERM)

    shutil.rmtree(GOLDEN, ignore_errors=True)
    os.makedirs(GOLDEN)
    for file in sorted(pathlib.Path(data, "version-2").iterdir()):
        content = file.read_bytes()
        if file.name.startswith("log."):
            content = without_padding(content)
        (GOLDEN / file.name).write_bytes(content)
        print(file.name, len(content))
    (GOLDEN / "dump.txt").write_text(text)
    shutil.rmtree(data)
    # The open clients still try to reconnect, so the process must end at once.
    os._exit(0)


main()
