"""Swaps an ensemble after a crash. Argument: the version of Apache.

Apache's servers start on the data of a crashed ensemble without `prepare-apache`, and no client connects. After a
rolling return, each server must keep and name the writes that the ensemble has lost. A late `prepare-apache` must
fail."""

import logging
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from lost import assert_kept
from servers import PROGRAMS, RINGKEEPER, Ensemble, scratch_directory, wait

VERSION = sys.argv[1]


def write_and_crash(ensemble):
    leader = ensemble.wait_until_all_serve()
    client = leader.client()
    client.create("/acknowledged")
    client.stop()
    for server in ensemble.servers:
        wait("the write to be logged", lambda it=server: has_write(it.data / "version-2"))
    # No election may follow.
    for server in ensemble.servers:
        server.process.send_signal(signal.SIGSTOP)
    for server in ensemble.servers:
        server.stop()


def has_write(directory):
    command = [Path(PROGRAMS, "ringkeeper-log"), "dump", directory]
    return "/acknowledged" in subprocess.run(command, capture_output=True, text=True, check=False).stdout


def prepare_fails(server):
    done = subprocess.run([RINGKEEPER, "prepare-apache", server.config], capture_output=True, text=True, check=False)
    assert done.returncode == int("Apache has started too early" in done.stderr), done
    return done.returncode != 0


def check_late_preparation(ensemble):
    write_and_crash(ensemble)
    for server in ensemble.servers:
        server.remove_apache_guard()
        server.start(VERSION, ensemble.lines)
    leader = ensemble.wait_until_all_serve()
    for server in ensemble.servers:
        server.stop()
    assert_kept(prepare_fails(leader), f"{leader} is prepared too late")


def check(ensemble, is_prepared):
    write_and_crash(ensemble)
    # The first two agree by a DIFF. The third gets a SNAP.
    for server in ensemble.servers:
        if is_prepared:
            assert not prepare_fails(server), f"{server} fails without a reason"
        else:
            server.remove_apache_guard()
        server.start(VERSION, ensemble.lines)
        if server.number > 1:
            ensemble.wait_until_all_serve()
    for server in ensemble.servers:
        server.stop(signal.SIGTERM)
        ensemble.wait_until_all_serve()
        server.start("ringkeeper", ensemble.lines)
        ensemble.wait_until_all_serve()
        kept = server.data / "version-2/older-history.1"
        if is_prepared:
            assert not kept.exists(), f"{server} reports a loss"
        else:
            assert_kept(has_write(kept) and str(kept) in server.output(), f"{server} hides the loss")
    client = ensemble.leader().client()
    assert_kept(not is_prepared or client.exists("/acknowledged"), "the write is lost")
    client.stop()


def main():
    logging.disable(logging.CRITICAL)
    for is_prepared in (False, True):
        root = scratch_directory("idle-return.")
        print(f"Apache {VERSION}: return from an idle ensemble, prepared: {is_prepared}, in {root}")
        with Ensemble(root, ["ringkeeper"] * 3) as ensemble:
            check(ensemble, is_prepared)
        shutil.rmtree(root)
    root = scratch_directory("late-preparation.")
    with Ensemble(root, ["ringkeeper"] * 3) as ensemble:
        check_late_preparation(ensemble)
    shutil.rmtree(root)


main()
