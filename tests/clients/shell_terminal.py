"""Tests ringkeeper's shell in a terminal: prompt, completion, events above the line, progress, colours and the history.

    shell_terminal.py PROGRAM HOST:PORT
"""

import json
import os
import pty
import re
import select
import stat
import subprocess
import sys
import tempfile
import time
import uuid

from proxy import Proxy, chunks

WAIT_SECONDS_MAX = 20
# For a command that changes all imported znodes. Its time depends on the disk and on the load of the machine.
WORK_SECONDS_MAX = 300
# The number of znodes that an import creates at once. Each of them causes an event.
BURST = 2000
# A proxy passes on so many bytes of answers, then waits for longer than the shell works without a progress bar.
FAST_BYTES = 100_000
PAUSE_SECONDS = 1.5
ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")
GREEN = "\x1b[32m"
UP = "\x1b[A"


class Terminal:
    """The shell in a new terminal."""

    def __init__(self, program, server, home, **variables):
        variables = {"HOME": home, "TERM": "xterm", "PATH": os.environ["PATH"], **variables}
        self._pid, self._terminal = pty.fork()
        if self._pid == 0:
            os.execve(program, [program, "-server", server], variables)
        self.seen = ""

    def type(self, text):
        self.seen = ""
        os.write(self._terminal, text.encode())

    def wait_for(self, text, seconds=WAIT_SECONDS_MAX):
        """Waits until the output contains the text. Escape sequences do not count."""
        deadline = time.monotonic() + seconds
        while text not in ESCAPE.sub("", self.seen):
            if not select.select([self._terminal], [], [], max(0, deadline - time.monotonic()))[0]:
                sys.exit(f"FAIL terminal: no {text!r} within {seconds} s, but {self.seen!r}")
            try:
                data = os.read(self._terminal, 65536)
            except OSError:
                sys.exit(f"FAIL terminal: no {text!r} up to the end, but {self.seen!r}")
            self.seen += data.decode(errors="replace")

    def quit(self):
        self.type("quit\r")
        # The rest of the output must be read. Otherwise the shell would block when the terminal's buffer is full.
        try:
            while os.read(self._terminal, 65536):
                pass
        except OSError:
            pass
        _, status = os.waitpid(self._pid, 0)
        os.close(self._terminal)
        return os.waitstatus_to_exitcode(status)


class Slowed(Proxy):
    """Pauses once between the replies."""

    def replies(self, server):
        passed = 0
        for data in chunks(server, 16384):
            if passed < FAST_BYTES <= passed + len(data):
                time.sleep(PAUSE_SECONDS)
            passed += len(data)
            yield data


def check(holds, what):
    if not holds:
        sys.exit(f"FAIL terminal: {what}")


def main():
    program, server = sys.argv[1:]
    node = "terminal-" + uuid.uuid4().hex[:8]
    with tempfile.TemporaryDirectory() as home:
        shell = Terminal(program, server, home)
        shell.wait_for("Welcome to ZooKeeper!")
        shell.wait_for(f"[zk: {server}(CONNECTED) 0] ")
        check(GREEN in shell.seen, f"no colour in {shell.seen!r}")
        # Tab completes commands and existing paths. It quotes a path with a blank.
        shell.type(f"crea\t/{node} hello\r")
        shell.wait_for(f"Created /{node}")
        shell.wait_for("1] ")
        shell.type(f"get /{node[:-1]}\t\r")
        shell.wait_for("\nhello")
        shell.wait_for("2] ")
        shell.type(f'create "/{node}/a b" blank\r')
        shell.wait_for(f"Created /{node}/a b")
        shell.type(f"get /{node}/a\t\r")
        shell.wait_for("\nblank")
        shell.wait_for("4] ")
        shell.type("addauth digest bob:secret\r")
        shell.wait_for("5] ")
        # An event appears above the line that the user types, and the typed text stays.
        shell.type(f"get -w /{node}\r")
        shell.wait_for("6] ")
        shell.type("ls /zoo")
        shell.wait_for("ls /zoo")
        subprocess.run([program, "-server", server, "set", f"/{node}", "other"], check=True, capture_output=True)
        shell.wait_for(f"WatchedEvent state:SyncConnected type:NodeDataChanged path:/{node} ")
        shell.wait_for("6] ls /zoo")
        shell.type("keeper\r")
        shell.wait_for("[config, quota]")
        # The test must wait for the prompt here: Ctrl-C between two lines ends the shell, as in Apache's shell.
        shell.wait_for("7] ")
        # At the prompt, Ctrl-C only discards the typed line. It also ends `watch`.
        shell.type("get /nothing\x03")
        shell.wait_for("7] ")
        shell.type(f"watch /{node}\r")
        shell.wait_for("Ctrl-C ends it")
        shell.type("\x03")
        shell.wait_for("8] ")
        check(shell.quit() == 0, "the shell does not end well")

        history = os.path.join(home, ".ringkeeper_cli_history")
        with open(history, encoding="utf-8") as file:
            text = file.read()
        check(f"get -w /{node}" in text and "secret" not in text, f"the history is {text!r}")
        check(stat.S_IMODE(os.stat(history).st_mode) == 0o600, "others can read the history")

        # Another run has the same history, and NO_COLOR turns colours off.
        shell = Terminal(program, server, home, NO_COLOR="1")
        shell.wait_for(f"[zk: {server}(CONNECTED) 0] ")
        check(GREEN not in shell.seen, f"colours in {shell.seen!r}")
        shell.type(UP + UP + UP)
        shell.wait_for("ls /zookeeper")
        shell.type("\r")
        shell.wait_for("[config, quota]")
        shell.wait_for("1] ")
        shell.type("get /nothing-there\r")
        shell.wait_for("Node does not exist: /nothing-there")
        shell.wait_for("2] ")
        check(shell.quit() == 1, "the exit code is not that of the last command")

        # Each line of pasted text is a command.
        shell = Terminal(program, server, home, RINGKEEPER_CLI_HISTORY="")
        shell.wait_for("0] ")
        shell.type(f"\x1b[200~create /{node}/pasted\rget /{node}/pasted\r\x1b[201~\r")
        shell.wait_for(f"Created /{node}/pasted\nnull\n")
        shell.wait_for("2] ")
        check(shell.quit() == 0, "a pasted command fails")

        # The shell answers a command even if Enter is pressed while many events arrive.
        shell = Terminal(program, server, home, RINGKEEPER_CLI_HISTORY="")
        shell.wait_for("0] ")
        shell.type(f"addWatch /{node}\r")
        shell.wait_for("1] ")
        znodes = [{"path": "", "data": None}] + [{"path": f"/{number}", "data": None} for number in range(BURST)]
        burst = os.path.join(home, "burst.json")
        with open(burst, "w", encoding="utf-8") as file:
            json.dump({"format": "zookeeper-subtree", "version": 1, "path": "/", "znodes": znodes}, file)
        for number in range(2, 8):
            shell.seen = ""
            words = ["import", burst, f"/{node}/{number}"]
            importer = subprocess.Popen([program, "-server", server, *words], stdout=subprocess.DEVNULL)
            shell.wait_for(f"path:/{node}/{number}/")
            shell.type("ls /zookeeper\r")
            shell.wait_for(f" {number}] ")
            check(importer.wait() == 0, "the import has failed")
        check(shell.quit() == 0, "the shell does not end well after many events")

        # Work of more than a second shows how far it is.
        for command in [f"find /{node} nothing", f"setAcl -R /{node} world:anyone:cdrwa", f"deleteall /{node}"]:
            shell = Terminal(program, Slowed(server).address, home)
            shell.wait_for("0] ")
            shell.type(f"{command}\r")
            shell.wait_for(" znodes, ")
            shell.wait_for("1] ", WORK_SECONDS_MAX)
            check(shell.quit() == 0, f"the shell does not end well after {command}")

        # A terminal that cannot move the cursor. Of several servers, the prompt names only one.
        shell = Terminal(program, f"{server},{server}", home, TERM="dumb")
        shell.wait_for(f"[zk: {server}(CONNECTED) 0] ")
        shell.type("ls /zookeeper\r")
        shell.wait_for("[config, quota]")
        check(shell.quit() == 0, "the shell does not end well on a dumb terminal")
    print("ok   terminal: prompt, completion, events, interrupts, progress, colours, history, a dumb one")


if __name__ == "__main__":
    main()
