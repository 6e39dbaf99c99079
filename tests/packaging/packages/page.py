"""Runs the commands on a page of the docs, and checks their output.

    page.py PAGE[#HEADING] DIRECTORY PREFIX...     PREFIX runs a command on the test machine, such as `nsenter … --`

An indented block is one script. If some lines of a block begin with `$ `, each of them is a command instead, and the
lines after it are its expected output. `…` stands for any text, `18.2 GiB` for any size, and two spaces for more. The
command may print more lines. A command is repeated until it prints the expected lines, for at most 60 s.
"""

import pathlib
import re
import subprocess
import sys
import time

INDENT = "    "
PATIENCE_S = 60


def blocks(text):
    """The indented blocks of a page."""
    for block in re.findall(r"(?:^(?: {4}.*)?\n)+", text, re.MULTILINE):
        lines = [line.removeprefix(INDENT) for line in block.strip("\n").split("\n")]
        if any(lines):
            yield lines


def steps(text):
    """Each command with its expected output."""
    for lines in blocks(text):
        if not any(line.startswith("$ ") for line in lines):
            yield "\n".join(lines), []
            continue
        for part in re.split(r"^\$ ", "\n".join(lines), flags=re.MULTILINE)[1:]:
            command, *printed = part.strip("\n").split("\n")
            yield command, [line for line in printed if line]


def pattern(line):
    """What matches an expected line."""
    variable = {r"…": r".*", r"[\d.]+ [KMGT]iB": r"[\d.]+ [KMGT]iB", r" {2,}": r" {2,}"}
    parts = re.split("(" + "|".join(variable) + ")", line)
    other = [next((of for what, of in variable.items() if re.fullmatch(what, part)), re.escape(part)) for part in parts]
    return "^" + "".join(other) + "$"


def has_printed(output, wanted):
    return all(re.search(pattern(line), output, re.MULTILINE) for line in wanted)


def run(prefix, directory, command, printed):
    """Runs a command. Ends this program if the command fails, or does not print the expected lines."""
    end = time.monotonic() + PATIENCE_S
    while True:
        done = subprocess.run([*prefix, "bash", "-ec", f"cd {directory}\n{command}"], stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if done.returncode == 0 and has_printed(done.stdout, printed):
            return
        if not printed or time.monotonic() > end:
            sys.exit(f"page.py: {command}\nends with {done.returncode} and prints:\n{done.stdout}\nThe page says: {printed}")
        time.sleep(0.5)


def main():
    place, directory, *prefix = sys.argv[1:]
    page, _, heading = place.partition("#")
    text = pathlib.Path(page).read_text()
    if heading:
        text = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    begin = time.monotonic()
    for number, (command, printed) in enumerate(steps(text), 1):
        started = time.monotonic()
        run(prefix, directory, command, printed)
        print(f"{time.monotonic() - started:6.1f} s  {command.splitlines()[0]}", flush=True)
    print(f"{time.monotonic() - begin:6.1f} s  {number} steps of {pathlib.Path(place).name}", flush=True)


main()
