"""A stand-in for a container engine: namespaces for each container, a bridge between them, and name servers.

It must run in a network namespace of its own. A container sees this machine's /usr, the programs in /usr/local, its volumes, and an /etc
that names only these name servers.
"""

import itertools
import os
import shlex
import signal
import socket
import struct
import subprocess
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from harness import Failure, until
from harness.waiting import TIMEOUT

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NETWORKS = itertools.count(1)


def ip(*commands, enter=()):
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, env={"PATH": PATH})


@dataclass
class Spec:
    """What an engine makes of an image and a service or pod. `mounts` has a folder and whether it is read-only for each path."""

    name: str
    command: list
    environment: dict
    user: str
    mounts: dict = field(default_factory=dict)
    search: str = ""
    hosts: str = ""


class Engine:
    """One network, 10.N.0.0/24, with name servers at .1 and .2. The end of the `with` block kills its containers."""

    def __init__(self, folder, dist, node_program):
        self.folder, self.number, self.hosts = folder, next(NETWORKS), itertools.count(10)
        self.records, self.silent, self.containers = {}, set(), []
        self.bridge = f"bridge{self.number}"
        self.name_servers = [f"10.{self.number}.0.{host}" for host in (1, 2)]
        self.programs = {
            "bin/dqlite-node": node_program,
            "lib/libdqlite.so.0": dist / "libdqlite.so.0",
            "lib/libdqlitevfs.so": dist / "libdqlitevfs.so",
        }
        # A static dqlite-node needs none.
        if not (dist / "libdqlite.so.0").exists():
            del self.programs["lib/libdqlite.so.0"]
        ip(f"link add {self.bridge} up type bridge", *(f"address add {server}/24 dev {self.bridge}" for server in self.name_servers))
        for server in self.name_servers:
            listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            listener.bind((server, 53))
            threading.Thread(target=self._answer_names, args=(listener, server), daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for container in self.containers:
            container.kill()

    def volume(self, name):
        (self.folder / name).mkdir(exist_ok=True)
        return self.folder / name

    def start(self, spec, address=None):
        """Starts a container, by default at a new IP address. Its name has a record until it ends."""
        host = next(self.hosts)
        self.containers.append(Container(self, spec, host, address or f"10.{self.number}.0.{host}"))
        return self.containers[-1]

    def _answer_names(self, listener, server):
        while True:
            question, sender = listener.recvfrom(512)
            labels, at = [], 12
            while question[at]:
                labels.append(question[at + 1 : at + 1 + question[at]].decode())
                at += 1 + question[at]
            address = self.records.get(".".join(labels))
            has_record = bool(address) and question[at + 1 : at + 3] == b"\0\1"
            record = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 0, 4) + socket.inet_aton(address) if has_record else b""
            head = struct.pack(">5H", 0x8180 if address else 0x8183, 1, has_record, 0, 0)
            if server not in self.silent:
                with suppress(OSError):
                    listener.sendto(question[:2] + head + question[12 : at + 5] + record, sender)


class Container:
    """A command that runs as process 1 and as the image's user."""

    def __init__(self, engine, spec, host, address):
        self.engine, self.spec, self.address = engine, spec, address
        self.root, self.log = engine.folder / f"root{host}", engine.folder / f"{spec.name}-{host}.log"
        # In place of the image's ldconfig.
        self.environment = {"PATH": PATH, "LD_LIBRARY_PATH": "/usr/local/lib", **spec.environment}
        script = f"set -e\necho $$\nread -r _\n{self._mounts()}\necho $$\nexec {shlex.join(self._confined(spec.command))}"
        with self.log.open("w") as log:
            command = ["unshare", "--net", "--mount", "--pid", "--kill-child", "sh", "-c", script]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env={"PATH": PATH})
        self._await_line()
        self.pid = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
        # Neighbours remember it.
        mac = "02:00:" + socket.inet_aton(address).hex(":")
        ip(f"link add veth{engine.number}-{host} up master {engine.bridge} type veth peer name eth0 address {mac} netns {self.pid}")
        ip("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0", enter=["nsenter", "--net", f"--target={self.pid}"])
        engine.records[spec.name] = self.address
        self.process.stdin.write(b"\n")
        self.process.stdin.close()
        self._await_line()

    def _await_line(self):
        if not self.process.stdout.readline():
            raise Failure(f"{self.spec.name} did not start: {self.said()}")

    def _mounts(self):
        root = self.root
        (root / "etc").mkdir(parents=True)
        servers = "".join(f"nameserver {server}\n" for server in self.engine.name_servers)
        (root / "etc/resolv.conf").write_text(servers + self.spec.search)
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {self.spec.name}\n{self.spec.hosts}")
        (root / "tmp").mkdir()
        commands = []
        for name in ("usr", "dev", "proc", "bin", "sbin", "lib", "lib64"):
            source = Path("/", name)
            if source.is_symlink():
                (root / name).symlink_to(os.readlink(source))
            elif source.exists():
                (root / name).mkdir()
                commands.append(["mount", "--rbind", source, root / name])
        local = root / "usr/local"
        commands += [["mount", "-t", "tmpfs", "programs", local], ["mkdir", local / "bin", local / "lib"]]
        commands.append(["touch", *(local / name for name in self.engine.programs)])
        commands += [["mount", "--bind", source, local / name] for name, source in self.engine.programs.items()]
        for path, (source, read_only) in self.spec.mounts.items():
            (root / path[1:]).mkdir(parents=True)
            commands.append(["mount", "--bind", *["--read-only"] * read_only, source, root / path[1:]])
        return "\n".join(shlex.join(map(str, command)) for command in commands)

    def _confined(self, command, **more):
        user, group = self.spec.user.split(":")
        variables = [f"{name}={value}" for name, value in {**self.environment, **more}.items()]
        return ["unshare", f"--map-user={user}", f"--map-group={group}", f"--root={self.root}", "env", "-i", *variables, *command]

    def said(self):
        return self.log.read_text()

    def wait_for_line(self, part):
        until(f"'{part}' in {self.log}", lambda: part in self.said())

    def run(self, *command, **variables):
        """As `docker exec`."""
        return self.run_with((subprocess.DEVNULL, subprocess.PIPE, subprocess.PIPE), *command, **variables)

    def run_with(self, streams, *command, **variables):
        """As `run`, with this standard input, output and error."""
        enter = ["nsenter", "--net", "--mount", f"--target={self.pid}", *self._confined(command, **variables)]
        stdin, stdout, stderr = streams
        return subprocess.run(enter, stdin=stdin, stdout=stdout, stderr=stderr, text=True, timeout=TIMEOUT, check=False, env={"PATH": PATH})

    def output(self, *command, **variables):
        done = self.run(*command, **variables)
        if done.returncode:
            raise Failure(f"{shlex.join(command)} in {self.spec.name} exited with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def wait(self):
        """Expects a clean exit."""
        status = self.process.wait(TIMEOUT)
        self.kill()
        if status:
            raise Failure(f"{self.spec.name} exited with {status}: {self.said()}")

    def stop(self):
        os.kill(self.pid, signal.SIGTERM)
        self.wait()

    def kill(self):
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)
            self.process.wait()
        if self.engine.records.get(self.spec.name) == self.address:
            del self.engine.records[self.spec.name]
