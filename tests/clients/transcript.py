"""Runs transcripts of ZooKeeper's command lines on a running server, and compares their output.

    transcript.py zkcli --class-path PATH [--rewrite] HOST:PORT TRANSCRIPT...
    transcript.py ringkeeper --program PATH [--rewrite] HOST:PORT TRANSCRIPT...
    transcript.py cli_mt [--rewrite] HOST:PORT TRANSCRIPT...

zkcli is the command line of Apache's Java client, and cli_mt that of the C client. ringkeeper is our own shell, which
must print the same as zkcli.

A transcript is a text file with these lines:

    # comment
    a> create /x hello       type a command into session `a`. The first command starts the session: a process that reads
                             from a pipe
    a< event                 wait until session `a` prints a watch event
    a>! removewatches /x -a  type a command that also causes an event, which may appear before or after its output
    a>~ whoami               type a command that prints its lines in any order
    a! cut                   break the connection of session `a`, and refuse new ones
    a! heal                  allow connections of session `a` again
    $ get /x                 run one command in a new process
    anything else            the expected output of the command before it, without empty lines

`a> quit` also waits until the process ends. If its exit code is not 0, the output ends with `[exit N]`.

Each transcript has its own znode, which is the root of its sessions and commands (a chroot in the connection string).
This does not apply to commands after `$$`, and to sessions whose name starts with `root`: there, BASE stands for the
path of the znode, also in the output.

Values that differ between runs are masked, such as times, zxids and session ids.

--rewrite replaces the expected output by the actual output. Check the difference before you commit it.
"""

import argparse
import os
import queue
import re
import subprocess
import sys
import threading
import time
import uuid

from proxy import Proxy

WAIT_SECONDS_MAX = 20


class Failure(Exception):
    pass


class ZkCli:
    """Apache's Java command line. Without a terminal it prints no prompt."""

    # This command follows each command. It prints only this line, which marks the end of the output.
    mark_command = "printwatches"
    mark_line = "printwatches is on"

    # The lines that the command line prints when it starts.
    greeting = re.compile(r"Connecting to .*|Welcome to ZooKeeper!|JLine support is disabled|WATCHER::"
                          r"|WatchedEvent state:SyncConnected type:None path:null.*|SLF4J.*")
    connected = re.compile(r"WatchedEvent state:SyncConnected .*")
    event = re.compile(r"WatchedEvent .*")

    def __init__(self, class_path):
        self._java = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
                      "-Dfile.encoding=UTF-8", "-cp", class_path, "org.apache.zookeeper.ZooKeeperMain"]

    def session(self, server):
        return self._java + ["-server", server]

    def once(self, server, text):
        return self._java + ["-server", server] + text.split()

    @staticmethod
    def mask(line):
        line = re.sub(r"^([cmp]Zxid) = 0x[0-9a-f]+$", r"\1 = ZXID", line)
        line = re.sub(r"^([cm]time) = .+$", r"\1 = TIME", line)
        line = re.sub(r"^ephemeralOwner = 0x[0-9a-f]{2,}$", "ephemeralOwner = SESSION", line)
        # Clients of 3.9 print an event's zxid, older ones do not.
        line = re.sub(r"^(WatchedEvent .*) zxid: -?\d+$", r"\1", line)
        # Servers return names in any order.
        if re.fullmatch(r"\[.*\]", line):
            line = "[" + ", ".join(sorted(line[1:-1].split(", "))) + "]"
        return line.rstrip()


class RingkeeperCli(ZkCli):
    """Our own shell, under the name of Apache's. Its log is off: it would appear between the lines of the output."""

    def __init__(self, program):
        self._program = ["env", "RINGKEEPER_CLI_LOG=off", "bash", "-c", 'exec -a zkCli.sh "$0" "$@"', program]

    def session(self, server):
        return self._program + ["-server", server]

    def once(self, server, text):
        return self._program + ["-server", server] + text.split()


class CliMt:
    """The C command line. Most of its commands are asynchronous, so the mark needs such a command too."""

    mark_command = "ls /mark"
    mark_line = "/mark: rc = -101"

    greeting = re.compile(r"Batch mode: .*|Watcher SESSION_EVENT state = CONNECTED_STATE|Got a new session id: .*")
    # This line appears only for a new session, not after a reconnect.
    connected = re.compile(r"Got a new session id: .*")
    event = re.compile(r"Watcher .*")

    # Without stdbuf, the output would appear only at the end.
    _cli = ["stdbuf", "-oL", "/usr/lib/zookeeper/bin/cli_mt"]

    def session(self, server):
        return self._cli + ["-h", server]

    def once(self, server, text):
        return self._cli + ["-h", server, "-c", text]

    @staticmethod
    def mask(line):
        # The time of a command in a new process is that since 1970 in 32 bits, so it may be negative.
        if re.match(r"time = -?\d+ msec|[-0-9]+ [0-9:,]+:\d+\(0x[0-9a-f]+\):ZOO_", line):
            return ""
        line = re.sub(r"^(\t[cm]zxid)=[0-9a-f]+$", r"\1=ZXID", line)
        line = re.sub(r"^(\t[cm]time *=) *.+$", r"\1 TIME", line)
        line = re.sub(r"^\tephemeralOwner = [0-9a-f]{2,}$", "\tephemeralOwner = SESSION", line)
        return line.rstrip()


class Session:
    """A process of the command line, which connects through its own proxy."""

    def __init__(self, tool, server, chroot):
        self._tool = tool
        self._proxy = Proxy(server)
        self._process = subprocess.Popen(
            tool.session(self._proxy.address + chroot), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True, encoding="utf-8")
        self._lines = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()
        self._until(self._tool.connected.fullmatch)

    def _is_greeting_or_event(self, line):
        return self._tool.greeting.fullmatch(line) or self._tool.event.fullmatch(line)

    def _read(self):
        for line in self._process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)

    def _until(self, is_last):
        """Returns the lines up to the first one for which `is_last` is true, or up to the end of the output."""
        lines = []
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            try:
                line = self._lines.get(timeout=max(0, deadline - time.monotonic()))
            except queue.Empty:
                raise Failure("no answer within %d s; so far: %s" % (WAIT_SECONDS_MAX, lines)) from None
            if line is None:
                return lines
            if line.strip():
                lines.append(line)
            if is_last(line):
                return lines

    def command(self, text, with_event=False):
        try:
            self._process.stdin.write(text + "\n")
            if text == "quit":
                self._process.stdin.flush()
                lines = self._until(lambda line: False)
                code = self._process.wait(WAIT_SECONDS_MAX)
                # The last events may or may not be printed before the process ends.
                lines = [line for line in lines if not self._is_greeting_or_event(line)]
                return lines + ([f"[exit {code}]"] if code else [])
            self._process.stdin.write(self._tool.mark_command + "\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            return ["[the process has ended]"]
        lines = self._until(lambda line: line == self._tool.mark_line)
        if self._tool.mark_line not in lines:
            return lines + ["[the process has ended]"]
        if with_event and not any(map(self._tool.event.fullmatch, lines)):
            # If the session has ended, the mark command also prints that.
            lines += [line for line in self._until(self._tool.event.fullmatch) if line != "Not connected"]
        return [line for line in lines if line != self._tool.mark_line]

    def event(self):
        return self._until(self._tool.event.fullmatch)

    def act(self, action):
        if action == "cut":
            self._proxy.cut()
        elif action == "heal":
            self._proxy.heal()
        else:
            raise Failure(f"no such action: {action}")
        return []

    def close(self):
        self._process.kill()
        self._process.wait()
        self._proxy.cut()


class Player:
    def __init__(self, tool, server):
        self._tool = tool
        self._address = server
        self._base = "/transcript-" + uuid.uuid4().hex[:12]
        self._sessions = {}

    def play(self, line):
        """Runs one step of the transcript, and returns its masked output."""
        if line.startswith("$$ "):
            printed = self._once("", line[3:])
        elif line.startswith("$ "):
            printed = self._once(self._base, line[2:])
        else:
            name, kind, text = STEP_OF_SESSION.fullmatch(line).groups()
            session = self._session(name)
            if kind == "<":
                printed = session.event()
            elif kind == "!":
                printed = session.act(text)
            else:
                printed = session.command(text.replace("BASE", self._base), with_event=kind == ">!")
        printed = [self._tool.mask(line.replace(self._base, "BASE")) for line in printed]
        # Lines that are only about the client, such as its log, are empty after masking.
        printed = [line for line in printed if line]
        return sorted(printed) if line.split(" ")[0].endswith(">~") else printed

    def start(self):
        self._once("", "create " + self._base)

    def close(self):
        for session in self._sessions.values():
            session.close()

    def _session(self, name):
        if name not in self._sessions:
            chroot = "" if name.startswith("root") else self._base
            self._sessions[name] = Session(self._tool, self._address, chroot)
        return self._sessions[name]

    def _once(self, chroot, text):
        argv = self._tool.once(self._address + chroot, text.replace("BASE", self._base))
        try:
            done = subprocess.run(
                argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                encoding="utf-8", timeout=WAIT_SECONDS_MAX, check=False)
        except subprocess.TimeoutExpired:
            raise Failure("not done within %d s" % WAIT_SECONDS_MAX) from None
        lines = [line for line in done.stdout.split("\n") if line.strip() and not self._tool.greeting.fullmatch(line)]
        return lines + ([f"[exit {done.returncode}]"] if done.returncode else [])


STEP_OF_SESSION = re.compile(r"(\w+)(<|>[!~]?|!) (.+)")


def is_step(line):
    return line.startswith(("$ ", "$$ ")) or STEP_OF_SESSION.fullmatch(line) is not None


def play_file(path, tool, server, rewrite):
    """Returns the number of steps and the list of failures. With `rewrite`, updates the expected output in the file."""
    with open(path, encoding="utf-8") as file:
        lines = file.read().split("\n")
    steps, failures, new_lines = 0, [], []
    player = Player(tool, server)
    try:
        player.start()
        index = 0
        while index < len(lines):
            line = lines[index]
            new_lines.append(line)
            index += 1
            if not is_step(line):
                continue
            expected = []
            while lines[index] and not lines[index].startswith("#") and not is_step(lines[index]):
                expected.append(lines[index])
                index += 1
            steps += 1
            step_at = f"{path}:{index - len(expected)}: {line}"
            try:
                printed = player.play(line)
            except Failure as failure:
                # The next steps would fail for the same reason, so the transcript ends here.
                failures.append(f"{step_at}\n    {failure}")
                new_lines += expected + lines[index:]
                break
            new_lines += printed
            if printed != expected:
                difference = ["    - " + want for want in expected] + ["    + " + got for got in printed]
                failures.append("\n".join([step_at] + difference))
    finally:
        player.close()
    if rewrite:
        with open(path, "w", encoding="utf-8") as file:
            file.write("\n".join(new_lines))
    return steps, failures


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("tool", choices=["zkcli", "ringkeeper", "cli_mt"])
    parser.add_argument("--class-path")
    parser.add_argument("--program")
    parser.add_argument("--rewrite", action="store_true")
    parser.add_argument("server")
    parser.add_argument("transcripts", nargs="+")
    options = parser.parse_args()
    tools = {"zkcli": lambda: ZkCli(options.class_path), "ringkeeper": lambda: RingkeeperCli(options.program),
             "cli_mt": CliMt}
    tool = tools[options.tool]()

    failed = 0
    for path in options.transcripts:
        started = time.monotonic()
        steps, failures = play_file(path, tool, options.server, options.rewrite)
        failed += len(failures)
        print("%s %s: %d steps, %d failed (%.1f s)" % (
            "FAIL" if failures else "ok  ", os.path.basename(path), steps, len(failures), time.monotonic() - started))
        for failure in failures:
            print(failure)
    sys.exit(1 if failed and not options.rewrite else 0)


if __name__ == "__main__":
    main()
