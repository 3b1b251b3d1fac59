"""Runs the runbook of docs/operating/containers.md in a shell whose `docker` and `kubectl` drive the stand-in engine."""

import http.client
import json
import shutil
import socket
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import yaml
from containers import manifests
from containers.engine import PATH
from harness import ROOT, Failure, until
from harness.waiting import TIMEOUT

# Hands its words and its standard streams to the test, and exits with the answer.
STAND_IN = """#!{python} -IS
import json, socket, sys
test = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
test.connect({address!r})
socket.send_fds(test, [json.dumps(sys.argv[1:]).encode()], [0, 1, 2])
sys.exit(int(test.recv(8)))
"""


class Operator:
    """An operator's shell, and the containers that its commands have started."""

    def __init__(self, engine):
        self.engine, self.work, self.nodes = engine, engine.volume("work"), {}
        address, self.tools = f"\0runbook-{engine.number}", engine.volume("tools")
        (self.tools / self.command).write_text(STAND_IN.format(python=sys.executable, address=address))
        (self.tools / "dqlite-node").symlink_to(engine.programs["bin/dqlite-node"])
        (self.tools / self.command).chmod(0o755)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        listener.bind(address)
        listener.listen()
        threading.Thread(target=self._serve, args=(listener,), daemon=True).start()

    def _serve(self, listener):
        while True:
            with closing(listener.accept()[0]) as caller:
                words, streams, _, _ = socket.recv_fds(caller, 1 << 16, 3)
                try:
                    status = self.handle(json.loads(words), streams) or 0
                except Exception:  # noqa: BLE001
                    traceback.print_exc()
                    status = 99
                for stream in streams:
                    socket.close(stream)
                caller.send(str(status).encode())

    def shell(self, script):
        text = "set -eo pipefail\n" + manifests.script(f"Functions for {self.name}") + script
        environment = {"PATH": f"{self.tools}:{PATH}", "LD_LIBRARY_PATH": str(self.engine.programs["lib/libdqlitevfs.so"].parent)}
        streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        done = subprocess.run(["bash", "-c", text], cwd=self.work, env=environment, timeout=3 * TIMEOUT, check=False, **streams)
        if done.returncode:
            raise Failure(f"{script}: exit status {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def follow(self, heading):
        self.shell(manifests.script(heading))

    def sql(self, text):
        return self.nodes[0].output("dqlite-node", "sql", "--timeout", "60", "--format", "csv", "app", text).split()[1:]

    def wait_for_voters(self, count):
        def attempt():
            status = json.loads(self.nodes[0].run("dqlite-node", "status", "--json").stdout)
            return status["state"] == "healthy" and [member["role"] for member in status["members"]] == ["voter"] * count

        until(f"{count} voters", attempt)

    def wait_until_ready(self, node):
        def attempt():
            with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(node.address, 9100, timeout=5)) as connection:
                connection.request("GET", "/readyz")
                return connection.getresponse().status == 200
            return False

        until(f"the readiness of {node.log}", attempt)

    def stop_nodes(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.kill() if node.spec.command[0] == "sleep" else node.stop(), self.nodes.values()))
        self.nodes.clear()

    def rescue(self):
        """A backup, a restore that undoes a later write, and a recovery after two volumes are lost."""
        self.wait_for_voters(3)
        self.sql("CREATE TABLE t(a); INSERT INTO t VALUES('saved')")
        self.follow("Backup")
        self.sql("INSERT INTO t VALUES('mistake')")
        # The volume gets a newer backup than the archive that is restored. A backup is named after its second, so that must have passed.
        second = int(time.time())
        until("the next second", lambda: int(time.time()) > second)
        self.shell("on 1 dqlite-node backup --all /var/lib/dqlite/backups --keep 7")
        self.follow("Restore")
        self.wait_for_voters(3)
        assert self.sql("SELECT a FROM t") == ["saved"]
        self.sql("INSERT INTO t VALUES('later')")
        until("the row on the second node", lambda: any(b"later" in path.read_bytes() for path in self.volume(1).glob("node/open-*")))
        for lost in (0, 2):
            self.nodes.pop(lost).kill()
            shutil.rmtree(self.volume(lost))
        self.follow("Recovery")
        self.wait_for_voters(3)
        assert self.sql("SELECT a FROM t") == ["saved", "later"]
        assert b"later" in (self.volume(1) / "app.db").read_bytes()

    def check_client(self, certificate, key):
        """The certificate opens the database `shop`, and no other."""
        for source, name in ((certificate, "client.crt"), (key, "client.key")):
            shutil.copy(source, self.volume(0) / name)
        files = {"DQLITE_CERT": "/var/lib/dqlite/client.crt", "DQLITE_KEY": "/var/lib/dqlite/client.key"}
        self.nodes[0].output("dqlite-node", "sql", "--timeout", "40", "shop", "CREATE TABLE orders(item)", **files)
        assert self.nodes[0].run("dqlite-node", "sql", "app", "SELECT a FROM t", **files).returncode == 1


def matches(words, *pattern):
    """In the pattern None stands for any word, and a last `...` for any number of words."""
    if pattern[-1] is ...:
        pattern = pattern[:-1]
        words = words[: len(pattern)]
    return len(words) == len(pattern) and all(wanted in (None, word) for word, wanted in zip(words, pattern))


class Compose(Operator):
    name, command = "Compose", "docker"

    def volume(self, at):
        return self.engine.volume(f"db{at + 1}")

    def handle(self, words, streams):
        if matches(words, "compose", "up", "-d", "--wait"):
            self.engine.start(manifests.service(self.engine, "certificate")).wait()
            self.nodes = {at: self.engine.start(manifests.service(self.engine, f"db{at + 1}")) for at in range(3)}
            for node in self.nodes.values():
                self.wait_until_ready(node)
        elif matches(words, "compose", "stop"):
            self.stop_nodes()
        elif matches(words, "compose", "run", "--rm", "-T", "--no-deps", "--entrypoint", "", None, ...):
            service = words[7]
            command = words[8:]
            return self.run_once(service, command, streams)
        elif matches(words, "compose", "run", "--rm", None, ...):
            service = words[3]
            arguments = words[4:]
            return self.run_once(service, manifests.image(service, arguments, {}, {}).command, streams)
        else:
            raise Failure(f"no stand-in for docker {words}")

    def run_once(self, service, command, streams):
        """Such a container does not get the name of its service."""
        spec = manifests.service(self.engine, service)
        spec.name, spec.command = f"{service}-run", ["sleep", "infinity"]
        container = self.engine.start(spec)
        status = container.run_with(streams, *command).returncode
        container.kill()
        return status


class Kubernetes(Operator):
    name, command = "Kubernetes", "kubectl"
    replicas, variables, patched = 3, (), None

    def volume(self, at):
        return self.engine.volume(f"data-dqlite-{at}")

    def handle(self, words, streams):
        if matches(words, "exec", "-i", None, "--", ...):
            pod = words[2]
            command = words[4:]
            return self.nodes[int(pod.removeprefix("dqlite-"))].run_with(streams, *command).returncode
        elif matches(words, "create", "secret", "tls", None, "--cert", None, "--key", None):
            secret = words[3]
            certificate = words[5]
            key = words[7]
            for source, name in ((certificate, "tls.crt"), (key, "tls.key")):
                shutil.copy(self.work / source, self.engine.volume(f"secret-{secret}") / name)
        elif matches(words, "patch", "statefulset", "dqlite", "--patch-file", None):
            path = words[4]
            (self.patched,) = yaml.safe_load((ROOT / path).read_text())["spec"]["template"]["spec"]["containers"]
            container = manifests.pod_container()
            assert self.patched["name"] == container["name"]
            assert all(self.patched[key] is None for key in container if key.endswith("Probe"))
        elif matches(words, "rollout", "undo", "statefulset/dqlite"):
            self.patched = None
        elif matches(words, "set", "env", "statefulset/dqlite", ...):
            settings = words[3:]
            self.variables = [setting.split("=", 1) for setting in settings]
        elif matches(words, "scale", "statefulset/dqlite", None):
            replicas = words[2]
            self.replicas = int(replicas.removeprefix("--replicas="))
        elif matches(words, "delete", "pod", "-l", "app=dqlite"):
            self.stop_nodes()
        elif matches(words, "rollout", "status", "statefulset/dqlite"):
            self.roll_out()
        else:
            raise Failure(f"no stand-in for kubectl {words}")

    def roll_out(self):
        """Starts the missing pods at once, then replaces the outdated ones from the last on."""
        specs = [manifests.pod(self.engine, at, self.variables) for at in range(self.replicas)]
        for at, spec in enumerate(specs):
            spec.command = self.patched["command"] if self.patched else spec.command
            self.nodes[at] = self.nodes.get(at) or self.engine.start(spec)
        for at, spec in reversed(list(enumerate(specs))):
            if self.nodes[at].spec != spec:
                self.nodes[at].stop()
                self.nodes[at] = self.engine.start(spec)
            if not self.patched:
                self.wait_until_ready(self.nodes[at])


@pytest.mark.full
def test_compose_runbook(engine):
    operator = Compose(engine)
    operator.shell("start_all")
    operator.rescue()
    operator.follow("Client certificates with Compose")
    operator.check_client(operator.work / "shop.crt", operator.work / "shop.key")


def start_kubernetes(engine):
    operator = Kubernetes(engine)
    wanted = ("dqlite-node ", "kubectl create ", "kubectl rollout ")
    operator.shell("\n".join(line for line in manifests.script("Kubernetes").splitlines() if line.startswith(wanted)))
    return operator


@pytest.mark.soak
def test_kubernetes_runbook(engine):
    start_kubernetes(engine).rescue()


@pytest.mark.soak
def test_kubernetes_growth(engine):
    operator = start_kubernetes(engine)
    operator.wait_for_voters(3)
    operator.follow("Client certificates with Kubernetes")
    operator.check_client(*(engine.volume("secret-shop") / name for name in ("tls.crt", "tls.key")))
    operator.follow("More voters")
    operator.wait_for_voters(5)
