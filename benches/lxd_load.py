"""The LXD loads of `hosts`: Debian's unchanged daemon, and one client of its REST API."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from driver import Build
from harness import Failure, Process, Unavailable, chroot, retry
from harness.namespaces import NetworkNamespace
from harness.tools import library
from harness.waiting import TIMEOUT
from host_load import Host, Turn, require_library

PROFILES, SETTINGS = 40, 5
GET, LIST, UPDATE = "get a profile", f"list {PROFILES} profiles", "update a profile"
# The requests in a turn of size 1.
LOADS = {GET: 10, LIST: 1, UPDATE: 3}
# Inside LXD's root: the packages whose libc and SQLite it uses.
RUNTIME = "/run/runtime"


class Lxd:
    def __init__(self, stack: ExitStack, root: Path, folder: Path, build: Build) -> None:
        home, libraries = f"/var/lib/{folder.name}", f"/run/{folder.name}"
        folder.mkdir()
        bind(folder, root, home)
        bind(build.library.libdir, root, libraries)
        # LXD would take the runtime's loader for its own program.
        variables = {"PATH": "/usr/bin:/usr/sbin:/bin:/sbin", "HOME": home, "LXD_DIR": home, "LXD_EXEC_PATH": "/usr/bin/lxd"}
        # As the runtime's script `run` does, for which this root has no shell.
        loader = "/" / next(Path(f"{root}{RUNTIME}").glob("usr/lib/*/ld-linux*.so.*")).relative_to(root)
        command = chroot.confined(root, str(loader), "--library-path", f"{libraries}:{loader.parent}", "/usr/bin/lxd", "--group", "root")
        self._process = stack.enter_context(Process(command, chroot.OFFLINE | variables, folder.with_suffix(".log")))
        self.pids = [self._process.pid]
        self._http = stack.enter_context(closing(HTTPConnection("localhost")))
        self._http.auto_open = 0
        descriptor = os.open(folder, os.O_PATH)
        stack.callback(os.close, descriptor)
        # The path through `folder` may be too long for a socket.
        self._socket = f"/proc/self/fd/{descriptor}/unix.socket"
        retry("the start of LXD", self._connect)
        require_library(self._process.pid, build.library.file)
        self._names = ["default", *(f"profile-{number}" for number in range(1, PROFILES))]
        self._configs: dict[str, dict[str, str]] = {}
        self._updates = 0
        for name in self._names:
            if name != "default":
                self._request("POST", "/1.0/profiles", {"name": name})
            self._update(name)

    def run(self, load: str, size: int) -> Turn:
        operation = {GET: self._get, LIST: lambda _: self._list(), UPDATE: self._update}[load]
        # An idle connection may have been closed.
        self._connect()
        latencies = [operation(self._names[number % PROFILES]) for number in range(size * LOADS[load])]
        return Turn(sum(latencies), latencies)

    def verify(self) -> None:
        self.run(LIST, 1)

    def _connect(self) -> None:
        self._process.require_running()
        self._http.close()
        self._http.sock = socket.socket(socket.AF_UNIX)
        self._http.sock.settimeout(TIMEOUT)
        if self._http.sock.connect_ex(self._socket):
            raise Unavailable("LXD does not listen")
        self._request("GET", "/internal/ready")

    def _get(self, name: str) -> float:
        seconds, profile = self._request("GET", f"/1.0/profiles/{name}")
        if profile["config"] != self._configs[name]:
            raise Failure(f"LXD: {self._configs[name]} expected, found {profile}")
        return seconds

    def _list(self) -> float:
        seconds, profiles = self._request("GET", "/1.0/profiles?recursion=1")
        if {it["name"]: it["config"] for it in profiles} != self._configs:
            raise Failure(f"LXD: {self._configs} expected, found {profiles}")
        return seconds

    def _update(self, name: str) -> float:
        self._updates += 1
        self._configs[name] = {f"user.key{number}": f"value-{self._updates:08}" for number in range(SETTINGS)}
        return self._request("PUT", f"/1.0/profiles/{name}", {"config": self._configs[name]})[0]

    def _request(self, method: str, path: str, body: object = None) -> tuple[float, Any]:
        """The seconds until the answer's last byte, and its content."""
        encoded, began = json.dumps(body).encode() if body else None, time.perf_counter()
        try:
            self._http.request(method, path, encoded)
            response = self._http.getresponse()
            text = response.read()
        except (OSError, HTTPException) as error:
            raise Unavailable(f"LXD: {method} {path}: {error!r}") from None
        seconds = time.perf_counter() - began
        if response.status not in (200, 201):
            raise Unavailable(f"LXD: {method} {path}: {text.decode()}")
        return seconds, json.loads(text)["metadata"]


def bind(source: str | Path, root: Path, inside: str) -> None:
    Path(f"{root}{inside}").mkdir(parents=True)
    subprocess.run(["mount", "--bind", source, f"{root}{inside}"], check=True)


@contextmanager
def started(builds: list[Build], runtime: str) -> Iterator[dict[str, Host]]:
    """A daemon for each build, by its label. The first build must be of this library."""
    root = Path(library.peer("lxd")) / "root"
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        stack.enter_context(stack.enter_context(closing(NetworkNamespace.create())).entered())
        stack.enter_context(chroot.system(root, Path(builds[0].library.libdir)))
        bind(Path(runtime, "root"), root, RUNTIME)
        yield {build.label: Lxd(stack, root, folder / f"lxd{number}", build) for number, build in enumerate(builds)}
