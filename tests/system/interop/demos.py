"""Debian's unchanged Go programs as hosts, and a key-value store of `dqlite-demo` on a cluster."""

import collections
import functools
import http.client
import re
import subprocess
from contextlib import closing, suppress
from pathlib import Path

from harness import Failure, free_address
from harness.membership import ROLES
from harness.tools import library
from harness.waiting import TIMEOUT
from interop.mixed.tapped import eventually


@functools.cache
def api_address(node):
    return free_address()


def request(node, method, key, body=None):
    """The demo's response over HTTP, or None."""
    with suppress(OSError), closing(http.client.HTTPConnection(api_address(node), timeout=15)) as connection:
        connection.request(method, f"/{key}", body)
        return connection.getresponse().read().decode().strip()
    return None


class Programs:
    """The programs of a Debian release on its own library, or those of `runtime` on the library in a folder. As a host it runs the demo."""

    def __init__(self, name, runtime=None):
        self._library = library.Library(str(name), runtime)
        self.name, self.is_c = name, self._library.is_c

    def launch(self, node, address, options, environment, wrapper):
        self.run("demo", node, "--verbose", "--api", api_address(node), *options)

    def run(self, program, node, *options):
        node.directory.mkdir(exist_ok=True)
        # The programs name their directory after their address.
        library.link(str(node.directory), node.directory.with_name(node.address))
        command = [f"{self._library.family}-{program}", "--db", node.address, "--dir", node.directory.parent, *options]
        node.launch(self._library.command(command), self._library.environment())

    def is_ready(self, node):
        node.require_running()
        return request(node, "GET", "none") is not None

    def is_loaded_by(self, node):
        return self._library.file in Path(f"/proc/{node.pid}/maps").read_text()

    def shell(self, nodes, command, *options):
        """What the shell prints. It runs in the folder above the nodes' directories."""
        words = self._library.command([self._library.family, "-s", ",".join(node.address for node in nodes), *options, "demo", command])
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(words, env=self._library.environment(), cwd=nodes[0].directory.parent, text=True, timeout=TIMEOUT, check=False, **streams)
        return done.stdout.split("\nUsage:")[0].strip()


class Demos:
    """The demos that should be running, and the keys that they have acknowledged."""

    def __init__(self, cluster):
        self.cluster, self.keys, self.hosts = cluster, {}, {}
        self._options, self._refusals = {}, collections.Counter()

    def live(self):
        return [node for node in self.cluster if node in self._options]

    def start(self, node, host=None, *options):
        self.hosts[node], self._options[node], node.timeout = host or self.hosts[node], options, 10
        self.cluster.start(node, *options, host=self.hosts[node], wait=False)

    def kill(self, *nodes):
        for node in nodes:
            node.kill()
            del self._options[node]

    def stop(self, node):
        node.stop()
        del self._options[node]

    def wait(self, what, condition):
        return eventually(what, TIMEOUT, lambda: self._check_alive() or condition(), 0.1)

    def leader_now(self):
        return next(filter(self.cluster.leads, self.live()), None)

    def leader(self):
        return self.wait("a leader", self.leader_now)

    def roles(self):
        """By address, according to the first node that responds."""
        for node in self.live():
            with suppress(Failure):
                return {server["address"]: ROLES[server["role"]] for server in node.call("cluster", format=1)["servers"]}
        return {}

    def join(self, node, host, through=None, may_stay_spare=False):
        self.start(node, host, *(["--join", through.address] if through else []))
        # go-dqlite lets the second node wait as a spare until there are three.
        wanted = [{1: ["voter"], 2: ["spare", "voter"], 3: ["voter"] * 3}[len(self.live())]] + [["spare", "voter", "voter"]] * may_stay_spare
        self.wait(lambda: f"the roles {wanted}, found {self.roles()}", lambda: sorted(self.roles().values()) in wanted)
        # It creates its table first, and a write beside that can end it.
        self.wait(f"{node.directory.name} serves", lambda: request(node, "GET", "none") is not None)
        assert host.is_loaded_by(node), f"{node.directory.name} does not run on {host.name}"
        node.id = int(re.search(r"^ID: *(\d+)", (node.directory / "info.yaml").read_text(), re.MULTILINE)[1])
        return node

    def form(self, hosts):
        first = self.join(self.cluster.new(), hosts[0])
        return [first, *(self.join(self.cluster.new(), host, first) for host in hosts[1:])]

    def put(self, *nodes):
        """A new key through each of them."""
        for node in nodes:
            key, value = f"key{len(self.keys)}", f"value {len(self.keys)} by {node.directory.name}"
            self._expect("done", node, "PUT", key, value)
            self.keys[key] = value

    def check_keys(self):
        for node in self.live():
            for key, value in self.keys.items():
                self._expect(value, node, "GET", key)

    def _expect(self, response, node, *words):
        self.wait(lambda: f"{words} through {node.directory.name}, which says {request(node, *words)}", lambda: request(node, *words) == response)

    def _check_alive(self):
        for node in self.live():
            if node.is_running():
                continue
            # The demo gives up at once if a C leader refuses it, as that does when two programs write.
            if "Error: database is locked" in node.output() and self._refusals[node] < 5 and any(self.hosts[it].is_c for it in self.live()):
                self._refusals[node] += 1
                self.start(node, None, *self._options[node])
            else:
                node.require_running()
