"""What happens to the directory of a stopped node: commands that fail midway, recoveries, copies and damage."""

from __future__ import annotations

import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import ROOT, Failure
from harness.tools import library
from harness.waiting import TIMEOUT

# The system calls between which a command changes what a directory means. Architectures differ in which they have.
STEPS = ("rename", "renameat", "renameat2", "unlink", "unlinkat", "fsync", "fdatasync")
KILL = "signal=KILL"


def has_strace() -> bool:
    return bool(shutil.which("strace")) and subprocess.run(["strace", "-o", os.devnull, "true"], capture_output=True).returncode == 0


@dataclass(frozen=True)
class Fault:
    """The `number`-th call of a kind fails, or kills. strace counts in each thread, so the main thread is also traced alone."""

    call: str
    number: int
    effect: str = KILL
    in_any_thread: bool = False

    @classmethod
    def draw(cls, choices: random.Random) -> Fault:
        return cls(choices.choice(("rename", "renameat", "fsync", "fdatasync")), choices.randint(1, 6))

    def run(self, command: Sequence[str | Path], environment: Mapping[str, str], trace: Path) -> subprocess.CompletedProcess[str] | None:
        """Returns None if the command ended before that call."""
        options = ["-o", trace, "-e", f"trace=?{self.call}", "-e", f"inject=?{self.call}:{self.effect}:when={self.number}"]
        done = run(["strace", *(["-f"] if self.in_any_thread else []), *options, *command], environment)
        if done.returncode == -signal.SIGKILL or "(INJECTED)" in trace.read_text(errors="replace"):
            return done
        succeed(done)
        return None


def run(command: Sequence[str | Path], environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * TIMEOUT)


def succeed(done: subprocess.CompletedProcess[str]) -> str:
    if done.returncode:
        raise Failure(f"{' '.join(map(str, done.args))}: exit status {done.returncode}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


class Recovery:
    """`dqlite_node_recover_ext` of one library. `interrupts`: whether scenarios may kill it, and other commands, midway."""

    def __init__(self, name: str, build: Path) -> None:
        self._library = library.Library(name)
        self.interrupts = not self._library.is_c and has_strace()
        folder = build / f"recover-{os.urandom(4).hex()}"
        folder.mkdir()
        self._program = self._library.compile(str(Path(__file__).with_name("recover.c")), str(folder / "recover"), str(folder))

    def last_entry(self, directory: Path) -> str:
        return succeed(run(self._library.command([self._program, directory]), self._library.environment()))

    def log_end(self, directory: Path) -> tuple[int, ...]:
        """Term and index, by which the manual finds the newest log. Reads a copy, since loading a directory changes it."""
        with tempfile.TemporaryDirectory(dir=directory.parent) as copy:
            succeed(run(["cp", "-a", f"{directory}/.", copy], os.environ))
            return tuple(map(int, self.last_entry(Path(copy)).split()))

    def set_members(self, directory: Path, members: Iterable[tuple[int, str]], fault: Fault | None = None) -> None:
        """After a fault the operator runs it again."""
        command = self._library.command([self._program, directory, *(str(word) for member in members for word in member)])
        if not fault or fault.run(command, self._library.environment(), directory.with_suffix(".trace")):
            succeed(run(command, self._library.environment()))


def copy_log_as_documented(source: Path, target: Path) -> None:
    """Runs the commands of the manual, which are also the steps of go-dqlite's shell and of MicroK8s."""
    (script,) = re.findall(r"```sh\n( *cd \"\$OTHER\".*?)```", (ROOT / "docs/operating/restore.md").read_text(), re.DOTALL)
    succeed(run(["sh", "-ec", script], {**os.environ, "RECOVERED": str(source), "OTHER": str(target)}))


def damage_log(directory: Path) -> None:
    """Inverts a byte in the last quarter of the newest segment with entries. A second call restores it."""
    segments = sorted(directory.glob("0*-0*")) + sorted(directory.glob("open-*"), key=lambda path: int(path.name[5:]))
    for path in reversed(segments):
        with path.open("r+b") as file:
            if len(content := file.read().rstrip(b"\0")) > 4096:
                file.seek(place := len(content) * 3 // 4)
                file.write(bytes([content[place] ^ 255]))
                return
