"""A program that runs in the background and writes to a log."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from .waiting import TIMEOUT, Failure, until

Self = TypeVar("Self", bound="Process")


class Process:
    """The end of its `with` block kills it, as a crash would."""

    def __init__(self, command: Sequence[str | Path], environment: Mapping[str, str], log: Path, cwd: Path | None = None) -> None:
        """Appends its standard output and standard error to `log`. Its standard input stays open."""
        self._log = log
        with log.open("ab") as file:
            self._log_start = file.tell()
            self._process = subprocess.Popen(command, cwd=cwd, env=environment, stdin=subprocess.PIPE, stdout=file, stderr=file)

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def pid(self) -> int:
        return self._process.pid

    def exit_status(self) -> int | None:
        """None while it runs."""
        return self._process.poll()

    def output(self) -> str:
        """What it has printed so far."""
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def require_running(self) -> None:
        if self.exit_status() is not None:
            raise self._exited()

    def wait_for(self, text: str, count: int = 1) -> None:
        """Waits until it has printed `text` that often. Fails if it exits before."""

        def is_there() -> bool:
            self.require_running()
            return self.output().count(text) >= count

        until(f"{text!r} in {self._log}", is_there)

    def send_signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def stop(self) -> None:
        """Sends SIGTERM, and expects a clean exit."""
        self._process.terminate()
        if self._process.wait(TIMEOUT):
            raise self._exited()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        if self._process.stdin:
            self._process.stdin.close()

    def _exited(self) -> Failure:
        return Failure(f"{self._log.stem} exited with {self._process.returncode}: {self.output()[-2000:].strip()}")
