"""Reads the commands of a page of the manual, runs them in shells, and compares what they print.

`On 10.0.0.N` before a block says where it runs. Commands are the lines of `sh` blocks, and those after `$ ` in `console` blocks, whose
other lines are the output. A block after "Write this to `FILE`:" or "Append this to `FILE`:" goes there. Other code must occur in an example.
"""

import os
import re
import select
import shlex
import signal
import subprocess
from contextlib import suppress

from harness import ROOT, Failure, retry, until
from harness.waiting import TIMEOUT, Unavailable

EXAMPLES = ROOT / "examples/clients"
MACHINES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
# The only stand-in: it copies between the machines' folders.
SCP = """#!/bin/sh
for target; do :; done
options=-p
if [ "$1" = -r ]; then options=-pr; shift; fi
while [ $# -gt 1 ]; do cp $options "$1" "../${target%:}/" || exit; shift; done
"""
# What differs from run to run: dates, ages, releases, sizes, versions, which node leads and how far the others lag, positions in the log, and IDs.
VARYING = re.compile(
    r"\d{4}-\d\d-\d\dT[\d:.+]+|[0-9a-f]{16}-\d+-\d+-[0-9a-f]{8}|\b\d+ B\b|\b\d{12}\b|\b\d+\.\ds\b|"
    r"\d{4}-\d\d-\d\d( +\d+$)?|[\d.]+ [KMGT]iB|(?<=\s)\d+\.\d+\.\d+(?=\s)|(leader|running) +\d+|(entry|term|id|at position) \d+|\b[0-9a-f]{16}\b"
)
# What a reader copies from output into later commands: times of commits, positions, and IDs of connections.
COPIED = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+\+00:00|[0-9a-f]{16}-\d+-\d+-[0-9a-f]{8}|\b\d{12}\b")
# The exit status that goes with a line of the output shown. Any other command must succeed.
STATUSES = {r"^(down|incomplete): ": 2, r"^degraded: |\Adqlite-node: (?!warning)": 1}
# Commands that are repeated until the cluster or the archive has settled.
REPEATED = ("dqlite-node status", "dqlite-node changes --from", "dqlite-node verify --timeout")
# What a command in the background logs once it works.
STARTED = {"dqlite-node --data": " serves at ", "dqlite-node archive": "archiving to ", "gunicorn": "Booting worker"}
STEP = re.compile(r"^On (10\.0\.0\.\d)|^(?:(Write|Append) this to `([^`]+)`:\n\n)?```(\w+)\n(.*?)^```", re.M | re.S)


def sections(page):
    """The text under each heading of the second level; that before the first has the key ''."""
    first, *others = (ROOT / page).read_text().split("\n## ")
    return {"": first, **dict(part.split("\n", 1) for part in others)}


def section(page, heading):
    """The text under a heading of the second or third level, up to the next heading."""
    (text,) = re.findall(rf"^###? {re.escape(heading)}\n(.*?)(?=^###? |\Z)", (ROOT / page).read_text(), re.M | re.S)
    return text


def install_scp(folder):
    (folder / "scp").write_text(SCP)
    (folder / "scp").chmod(0o755)


def steps(text):
    """Each command with its machine, and the output if the page shows it."""
    machine = MACHINES[0]
    for named, verb, file, language, block in STEP.findall(text.replace("\\\n", "")):
        if named:
            machine = named
        elif file:
            yield machine, f"printf %s {shlex.quote(block)} {'>' if verb == 'Write' else '>>'} {file}", None
        elif language == "sh":
            yield from ((machine, command, None) for command in block.splitlines())
        elif language == "console":
            yield from ((machine, *part.split("\n", 1)) for part in re.split(r"^\$ ", block, flags=re.M)[1:])
        elif not any(block in path.read_text() for path in EXAMPLES.glob("*.*") if path.suffix in (".c", ".java", ".js", ".py")):
            raise Failure(f"no example has this code:\n{block}")


def words(output):
    return [VARYING.sub("*", line).split() for line in output.splitlines() if line.strip()]


class Shell:
    """A machine: a folder, and a shell that stays between the commands."""

    def __init__(self, folder, environment, wrapper=()):
        # The real value for each one that the page has shown.
        self._copied = {}
        self._log = folder.with_name(folder.name + ".log")
        with self._log.open("a") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self._process = subprocess.Popen([*wrapper, "bash", "-m"], cwd=folder, env=environment, start_new_session=True, bufsize=0, **pipes)

    def close(self):
        with suppress(subprocess.TimeoutExpired):
            self._process.communicate(b"kill -9 $(jobs -p)\n", timeout=TIMEOUT)
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def signal_all(self, name):
        """Sends a signal to the shell, its jobs and their children."""
        subprocess.run(["pkill", f"-{name}", "--session", str(self._process.pid)], check=False)

    def check(self, command, expected):
        command = COPIED.sub(lambda shown: self._copied[shown[0]], command)
        started = next((line for start, line in STARTED.items() if command.startswith(start) and command.endswith("&")), None)
        logged = len(self._log.read_text())
        if command.startswith(REPEATED):
            retry(command, lambda: self._compare(command, expected, Unavailable))
        else:
            self._compare(command, expected, Failure)
        if started:
            until(f"the start of {command}", lambda: started in self._log.read_text()[logged:])

    def _compare(self, command, expected, failure):
        # Output that the page shows includes standard error, but not the log of a node in the background.
        line = command if expected is None or command.endswith("&") else f"{{ {command}; }} 2>&1"
        self._process.stdin.write(f"{line}\ncode=$?; echo; echo ended $code\n".encode())
        output = ""
        while not (ended := re.search(r"\nended (\d+)\n$", output)):
            ready = select.select([self._process.stdout], [], [], 5 * TIMEOUT)[0]
            if not (chunk := ready and self._process.stdout.read(1 << 16)):
                raise Failure(f"{command} does not end: {output}")
            output += chunk.decode()
        output = output[: ended.start()]
        status = next((status for line, status in STATUSES.items() if re.search(line, expected or "", re.M)), 0)
        if int(ended[1]) != status or (expected is not None and words(output) != words(expected)):
            raise failure(f"{command}\nexpected:\n{expected}\nfound, with exit status {ended[1]}:\n{output}\n{self._log.read_text()[-1500:]}")
        self._copied.update(zip(COPIED.findall(expected or ""), COPIED.findall(output)))
