"""The loads of Juju's shape in `hosts`: three processes of the Go program in controller/."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from driver import Build
from harness import ROOT, Failure, Relays, require, until
from harness.dialogue import Dialogue, held_namespace
from host_load import Host, Turn, require_library

ADDRESSES = [f"127.0.0.1:{port}" for port in (9001, 9002, 9003)]
# The transactions of a worker in a turn of size 1, one in how many writes, and the databases that they use.
LOADS = {"a tenth writes": (2, 10, 4), "writes to 4 databases": (1, 1, 4), "writes to 1 database": (1, 1, 1)}


class Controllers:
    def __init__(self, stack: ExitStack, work: Path, build: Build, runtime: str, rtt: float) -> None:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))
        spaces = [held_namespace(stack) for _ in ADDRESSES] if rtt else [held_namespace(stack)] * len(ADDRESSES)
        if rtt:
            stack.enter_context(Relays(rtt)).connect(list(zip(ADDRESSES, spaces)))
        self._label, self._writes = build.label, 0
        self._members: list[Dialogue] = []
        for address, space in zip(ADDRESSES, spaces):
            member = Dialogue(stack, "nsenter", f"--net={space}", "env", f"OVERRIDE={build.library.libdir}", f"{runtime}/run", work / "controller",
                              tempfile.mkdtemp(dir=folder), work / "cert.pem", work / "key.pem", address, *(ADDRESSES[:1] if self._members else []))
            member.read_line()
            require_library(member.pid, build.library.file)
            self._members.append(member)
        self.pids = [member.pid for member in self._members]
        until("three voters", lambda: ask(self._members[:1], "voters") == [len(ADDRESSES)])
        ask(self._members[:1], "create")
        ask(self._members, "connect")

    def run(self, load: str, size: int) -> Turn:
        count, write_every, databases = LOADS[load]
        parts = ask(self._members, "run", size * count, write_every, databases)
        self._writes += sum(part["writes"] for part in parts)
        return Turn(max(part["seconds"] for part in parts), [it for part in parts for it in part["latencies"]], sum(part["retries"] for part in parts))

    def verify(self) -> None:
        for found in ask(self._members, "changes"):
            if found != {"stored": self._writes, "polled": self._writes}:
                raise Failure(f"{self._label}: {self._writes} changes expected, found {found}")


def ask(members: list[Dialogue], *words: object) -> list[Any]:
    """They all work at once."""
    for member in members:
        member.require_running()
        member.write_line(*words)
    return [json.loads(member.read_line()) for member in members]


def prepare(work: Path, build: Build) -> None:
    """Puts the program and its certificate into `work`. Both serve all builds."""
    require("go", "openssl", "nsenter")
    env = {**os.environ, "CGO_CFLAGS": f"-O2 -I{ROOT / 'include'}", "CGO_LDFLAGS": f"-L{build.library.libdir}"}
    subprocess.run(["go", "build", "-buildvcs=false", "-tags", "libsqlite3", "-o", work / "controller"], cwd=ROOT / "benches/controller", env=env, check=True)
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=controller -addext subjectAltName=DNS:controller -out cert.pem -keyout key.pem"
    subprocess.run(request.split(), cwd=work, capture_output=True, check=True)


@contextmanager
def started(builds: list[Build], runtime: str, work: Path, rtt: float) -> Iterator[dict[str, Host]]:
    """A cluster for each build, by its label."""
    with ExitStack() as stack:
        yield {build.label: Controllers(stack, work, build, runtime, rtt) for build in builds}
