"""Debian's unchanged programs that embed the library, each driven by its own client."""

from __future__ import annotations

import json
import shutil
import sqlite3
import subprocess
from abc import ABC, abstractmethod
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from harness import Failure, Process, free_address, retry
from harness.chroot import LIBRARIES, OFFLINE, confined
from harness.waiting import TIMEOUT, Unavailable


class Host(ABC):
    """One member. It stores names as rows of `TABLE` in `DATABASE`. `PACKAGES` is a name for tools/fetch-c-library."""

    PACKAGES: str
    DATABASE: str
    TABLE: str

    def __init__(self, root: Path, log: Path) -> None:
        self.name, self.address = log.stem, free_address()
        self._root, self._log, self._home = root, log, f"/var/lib/{log.stem}"
        self._environment = OFFLINE | dict.fromkeys(("HOME", "LXD_DIR", "INCUS_DIR"), self._home)
        self._environment.update(PATH="/usr/bin:/usr/sbin:/bin:/sbin:/usr/libexec/incus", LD_LIBRARY_PATH=LIBRARIES, INCUS_SKIP_INSTANCE_TYPES="1")
        self._process: Process | None = None
        self._outside("").mkdir(parents=True)

    @property
    @abstractmethod
    def data(self) -> Path:
        """The node's data directory."""

    @abstractmethod
    def start(self) -> None:
        """Starts the program, and waits until it serves."""

    @abstractmethod
    def join(self, first: Host) -> None:
        """Starts as a new member of the cluster of `first`. That one creates the cluster."""

    @abstractmethod
    def rejoin(self, first: Host) -> None:
        """Returns to the cluster after the loss of the data directory."""

    @abstractmethod
    def create(self, name: str) -> None: ...

    @abstractmethod
    def has(self, name: str) -> bool: ...

    def identity(self) -> tuple[str, list[str]]:
        """The node's address, and the option `--id` if the program needs it."""
        return self.address, []

    def founds_cluster_if_empty(self) -> bool:
        return self.identity()[1] == ["--id", "1"]

    def kill(self) -> None:
        if self._process:
            self._process.kill()

    def lose_data(self) -> None:
        self.kill()
        shutil.rmtree(self.data)

    def _outside(self, name: str) -> Path:
        return Path(f"{self._root}{self._home}/{name}")

    def _launch(self, *command: str) -> None:
        self._process = process = Process(confined(self._root, *command), self._environment, self._log)

        def answers() -> None:
            process.require_running()
            self.has("anything")

        retry(f"an answer of {self.name}", answers)
        if f"{LIBRARIES}/libdqlite" not in Path(f"/proc/{process.pid}/maps").read_text():
            raise Failure(f"{self.name} does not run on the library under test")


class Lxd(Host):
    PACKAGES, DATABASE, TABLE = "lxd", "db.bin", "profiles"
    DAEMON, CLIENT, ADMIN = "lxd", "lxc", "lxd"

    @property
    def data(self) -> Path:
        return self._outside("database/global")

    def start(self) -> None:
        self._outside("unix.socket").unlink(missing_ok=True)
        self._launch(self.DAEMON, "--group", "root")

    def join(self, first: Host) -> None:
        assert isinstance(first, Lxd)
        self.start()
        cluster = {"server_name": self.name, "enabled": True}
        if first is not self:
            token = first._run(self.CLIENT, "cluster", "add", self.name, "--quiet").split()[-1]
            cluster.update(server_address=self.address, cluster_token=token)
        preseed = json.dumps({"config": {"core.https_address": self.address}, "cluster": cluster})
        self._run(*self.ADMIN.split(), "init", "--preseed", text=preseed)

    def rejoin(self, first: Host) -> None:
        self.start()

    def create(self, name: str) -> None:
        self._run(self.CLIENT, "profile", "create", name)

    def has(self, name: str) -> bool:
        if not self._outside("unix.socket").exists():
            raise Unavailable(f"{self.name} has no socket")
        return any(profile["name"] == name for profile in json.loads(self._run(self.CLIENT, "profile", "list", "--format", "json")))

    def identity(self) -> tuple[str, list[str]]:
        with closing(sqlite3.connect(self._outside("database/local.db"))) as local:
            ids = dict(local.execute("SELECT address, id FROM raft_nodes"))
        return (self.address, ["--id", str(ids[self.address])]) if ids else ("1", ["--id", "1"])

    def _run(self, *words: str, text: str = "") -> str:
        command = ["chroot", str(self._root), *words]
        done = subprocess.run(command, env=self._environment, input=text, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)
        if done.returncode:
            raise Unavailable(f"{self.name}: {' '.join(words)}: {done.stderr.strip()}")
        return done.stdout


class Incus(Lxd):
    PACKAGES = "incus"
    DAEMON, CLIENT, ADMIN = "incusd", "incus", "incus admin"


class App(Host):
    """`dqlite-demo`, which uses go-dqlite's package `app`. Its certificate is in the data directory, as with k8s-dqlite."""

    PACKAGES, DATABASE, TABLE = "sid", "demo", "model"
    CERTIFICATE = ("cluster.crt", "cluster.key")

    def __init__(self, root: Path, log: Path) -> None:
        super().__init__(root, log)
        self._api = free_address()

    @property
    def data(self) -> Path:
        return self._outside(self.address)

    def start(self, *options: str) -> None:
        cert, key = (f"{self._home}/{self.address}/{name}" for name in self.CERTIFICATE)
        self._launch("dqlite-demo", "--api", self._api, "--db", self.address, "--dir", self._home, "--cert", cert, "--key", key, *options)

    def join(self, first: Host) -> None:
        self.data.mkdir()
        if first is self:
            request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=app -addext subjectAltName=DNS:app -out cluster.crt -keyout cluster.key"
            subprocess.run(request.split(), cwd=self.data, capture_output=True, check=True)
            self.start()
        else:
            for name in self.CERTIFICATE:
                shutil.copy(first.data / name, self.data)
            self.rejoin(first)

    def rejoin(self, first: Host) -> None:
        self.start("--join", first.address)

    def create(self, name: str) -> None:
        if (answer := self._request("PUT", name)) != "done":
            raise Unavailable(f"{self.name}: {answer}")

    def has(self, name: str) -> bool:
        return self._request("GET", name) == name

    def lose_data(self) -> None:
        self.kill()
        for path in self.data.iterdir():
            if path.name not in self.CERTIFICATE:
                path.unlink()

    def _request(self, method: str, name: str) -> str:
        try:
            with closing(HTTPConnection(self._api, timeout=TIMEOUT)) as connection:
                connection.request(method, f"/{name}", name)
                return connection.getresponse().read().decode().strip()
        except OSError as error:
            raise Unavailable(f"{self.name}: {error}") from None
