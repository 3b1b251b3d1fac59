"""A program that runs in the background and writes to a log."""

from __future__ import annotations

import os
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
        """Appends its standard output and standard error to `log`. Without a command, nothing runs until `launch`."""
        self._log, self._log_start = log, 0
        self._launched: subprocess.Popen[bytes] | None = None
        if command:
            self.launch(command, environment, cwd)

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def launch(self, command: Sequence[str | Path], environment: Mapping[str, str], cwd: Path | None = None) -> None:
        """Runs a command in place of one that has ended. Its standard input stays open."""
        if self.is_running():
            raise Failure(f"{self._log.stem} is running already")
        self.kill()
        with self._log.open("ab") as file:
            self._log_start = file.tell()
            self._launched = subprocess.Popen(command, cwd=cwd, env=environment, stdin=subprocess.PIPE, stdout=file, stderr=file)

    def is_running(self) -> bool:
        return self._launched is not None and self.exit_status() is None

    @property
    def pid(self) -> int:
        return self._process.pid

    def exit_status(self) -> int | None:
        """None while it runs."""
        return self._process.poll()

    def output(self) -> str:
        """What it has printed since it was last launched."""
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def log(self) -> str:
        """What it has printed in all its runs."""
        return self._log.read_text(errors="replace")

    def require_running(self) -> None:
        if self.exit_status() is not None:
            raise self._exited()

    def wait_for(self, text: str, count: int = 1) -> None:
        """Waits until it has printed `text` that often. Fails if it exits before."""

        def is_there() -> bool:
            self.require_running()
            return self.output().count(text) >= count

        until(f"{text!r} in {self._log}", is_there)

    def wait_for_line(self, text: str) -> None:
        """Waits until it has printed `text` in any of its runs."""
        until(f"{text!r} in {self._log}", lambda: text in self.log())

    def send_signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def pause(self) -> None:
        """Suspends all its threads until `resume`."""
        self.send_signal(signal.SIGSTOP)
        until(f"the pause of {self._log.stem}", self.is_paused)

    def is_paused(self) -> bool:
        return self.is_running() and os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def resume(self) -> None:
        self.send_signal(signal.SIGCONT)

    def wait(self, seconds: float = TIMEOUT) -> int:
        """Waits for its exit status."""
        return self._process.wait(seconds)

    def stop(self, status: int = 0) -> None:
        """Sends SIGTERM, and expects this exit status."""
        self._process.terminate()
        if self._process.wait(TIMEOUT) != status:
            raise self._exited()

    def end_input(self) -> None:
        """As `stop`, for a program that ends with its standard input. Unlike a signal, that passes a wrapper such as strace."""
        self._process.communicate(timeout=TIMEOUT)
        if self._process.returncode:
            raise self._exited()

    def kill(self) -> None:
        if not self._launched:
            return
        self._process.kill()
        self._process.wait()
        if self._process.stdin:
            self._process.stdin.close()

    @property
    def _process(self) -> subprocess.Popen[bytes]:
        if not self._launched:
            raise Failure(f"{self._log.stem} was never started")
        return self._launched

    def _exited(self) -> Failure:
        return Failure(f"{self._log.stem} exited with {self._process.returncode}: {self.output()[-2000:].strip()}")
