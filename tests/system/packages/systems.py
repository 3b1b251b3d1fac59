"""A Debian in a folder, with real apt and dpkg, and its own dqlite-demo."""

import shutil
import subprocess
import threading
from contextlib import contextmanager
from pathlib import Path

from harness import until
from interop.demos import api_address, request

NAMES = ("libdqlite0", "libdqlite-dev")
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C"}


class System:
    def __init__(self, suite, folder, online):
        self.suite, self.folder, self._online = suite, folder, online
        (folder / "packages").mkdir()

    def command(self, *argv):
        """The command line that runs `argv` in the folder, as one process: its id is the program's own."""
        script = 'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && exec chroot "$0" "$@"'
        return ["unshare", "--mount", "--propagation", "private", "sh", "-ec", script, self.folder, *argv]

    def run(self, *argv):
        """The exit status and all output."""
        done = subprocess.run(self.command(*argv), env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return done.returncode, done.stdout

    def must(self, *argv):
        code, said = self.run(*argv)
        assert code == 0, f"{' '.join(argv)} ended with {code}:\n{said}"
        return said

    def apt(self, *words):
        with self._online():
            self.must("apt-get", "--yes", *words)

    def install(self, files, *words):
        """The files stay in /packages."""
        for file in files:
            shutil.copy(file, self.folder / "packages")
        self.apt("install", *words, *(f"/packages/{file.name}" for file in files))

    def return_to_debians_library(self, *options):
        self.apt(*options, "--allow-downgrades", "install", *(f"{name}/{self.suite}" for name in NAMES))

    def versions(self):
        """The versions of both packages; None for one that is not installed."""
        found = {}
        for name in NAMES:
            code, said = self.run("dpkg-query", "--show", "--showformat", "${db:Status-Abbrev}${Version}", name)
            found[name] = said[3:] if code == 0 and said.startswith("ii ") else None
        return tuple(found[name] for name in NAMES)

    def library(self):
        (file,) = self.folder.glob("usr/lib/*/libdqlite.so.0.0.1")
        return file


class Demo:
    """The system's dqlite-demo as the host of one node, and the keys that it has acknowledged."""

    def __init__(self, system, cluster):
        self._system, self._cluster, self._keys, self._refusals = system, cluster, [], []
        (system.folder / "demo").mkdir()
        self._node = cluster.new(host=self, directory="demo")
        self._start()

    def launch(self, node, address, options, environment, wrapper):
        node.launch(self._system.command("dqlite-demo", "--api", api_address(node), "--db", address, "--dir", "/demo"), ENVIRONMENT)

    def is_ready(self, node):
        node.require_running()
        return request(node, "GET", "none") is not None

    @contextmanager
    def outliving_its_library(self):
        """The block replaces the library. The demo takes writes throughout on the old one, and after a kill has all keys on the new one."""
        ended = threading.Event()
        writer = threading.Thread(target=self._write, args=[ended])
        writer.start()
        try:
            self._wait_for_writes()
            yield
            self._wait_for_writes()
        finally:
            ended.set()
            writer.join()
        assert not self._refusals, self._refusals[:5]
        assert [is_deleted for _, is_deleted in self._libraries()] == [True], self._libraries()
        self._node.kill()
        self._start()

    def _start(self):
        self._cluster.start(self._node)
        assert self._libraries() == {(self._system.library().stat().st_ino, False)}, "the demo does not run on the installed library"
        lost = [key for key in self._keys if request(self._node, "GET", key) != f"value of {key}"]
        assert not lost, lost

    def _write(self, ended):
        while not ended.wait(0.005):
            key = f"key{len(self._keys)}"
            if (response := request(self._node, "PUT", key, f"value of {key}")) == "done":
                self._keys.append(key)
            else:
                self._refusals.append(response)

    def _wait_for_writes(self):
        enough = len(self._keys) + 5
        until("five writes", lambda: len(self._keys) >= enough or bool(self._refusals))

    def _libraries(self):
        """The inode of each libdqlite in the process, and whether it is deleted."""
        maps = Path(f"/proc/{self._node.pid}/maps").read_text().splitlines()
        return {(int(line.split()[4]), "(deleted)" in line) for line in maps if "libdqlite.so" in line}
