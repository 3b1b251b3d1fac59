"""Clusters of nodes on any libdqlite, with nothing but a delay between them at most: formed, led, loaded and measured by benchmarks."""
import os
import re
import socket
import subprocess
import time

import nodes

VOTER, STANDBY, SPARE = 0, 1, 2


def status_mib(pid, field):
    """A line of /proc/PID/status, in MiB."""
    for line in open(f"/proc/{pid}/status"):
        if line.startswith(field + ":"):
            return int(line.split()[1]) / 1024
    raise nodes.StartFailed(f"process {pid} has no {field}")


def metrics(address, page="metrics"):
    """The figures of the node at this abstract address, by name and labels without the node's."""
    with socket.socket(socket.AF_UNIX) as s:
        s.connect("\0" + address[1:])
        s.sendall(f"GET /{page} HTTP/1.0\r\n\r\n".encode())
        lines = [line.rpartition(" ") for line in s.makefile() if line.startswith("dqlite_")]
    return {re.sub(r'\{node="\d+"\}|node="\d+",', "", name): float(value) for name, _, value in lines}


def peak_of(command):
    """Runs a command that must succeed. Returns the MiB that it had in memory at most."""
    process, peak = subprocess.Popen(command, stdout=subprocess.DEVNULL), 0
    while process.poll() is None:
        try:
            peak = status_mib(process.pid, "VmHWM")
        except nodes.StartFailed:
            pass  # it has just ended
        time.sleep(0.02)
    if process.returncode:
        raise nodes.StartFailed(f"{command}: exit status {process.returncode}")
    return peak


class Cluster:
    """Nodes 1, 2, ... in directories below `base`, each on its library; node 1 founds the cluster."""

    def __init__(self, program, luts, base, options=(), form=True, environment=None):
        self.environment = environment or {}
        self.program, self.luts, self.base, self.options = program, luts, base, list(options)
        self.addresses = [nodes.free_address() for _ in luts]
        self.hosts = [None] * len(luts)
        for at in range(len(luts)):
            os.makedirs(self.directory(at))
        self.start(0)
        for at in range(1, len(luts) if form else 1):
            self.start(at)
            self.join(at)

    def directory(self, at):
        return os.path.join(self.base, f"node{at + 1}")

    def start(self, at, wrapper=()):
        options = [] if self.luts[at].name == "bookworm" else self.options
        if self.direct(at) != self.addresses[at]:
            options = [f"bind={self.direct(at)}", *options]
        self.hosts[at] = nodes.Host(self.program, self.luts[at], self.directory(at), self.addresses[at], options, node_id=at + 1, wrapper=wrapper,
                                    environment={"LIBDQLITE_METRICS": self.metrics_name(at), **self.environment}, wait=120.0)

    def direct(self, at):
        """Where clients reach the node."""
        return self.addresses[at]

    def metrics_name(self, at):
        return f"@{os.path.basename(self.base)}-{at + 1}"

    def metrics(self, at):
        """The figures that a node of this library tells, by name and labels without the node's; empty of the C library's nodes."""
        return {} if self.luts[at].is_c else metrics(self.metrics_name(at))

    def kill(self, at):
        self.hosts[at].kill()
        self.hosts[at] = None

    def close(self):
        for host in self.hosts:
            if host:
                host.kill()

    def live(self):
        return [at for at, host in enumerate(self.hosts) if host]

    def ask(self, at, name, timeout=10.0, **fields):
        """The answer to one request, or None where the node gives none."""
        return nodes.ask(self.direct(at), name, timeout, **fields)

    def find_leader(self):
        """The node that says of itself that it leads, now."""
        for at in self.live():
            reply = self.ask(at, "leader", timeout=2.0)
            if reply and reply.get("address") == self.addresses[at]:
                return at
        return None

    def leader(self, seconds=60.0):
        return self.until("a leader", seconds, lambda: (lambda at: None if at is None else [at])(self.find_leader()))[0]

    def until(self, what, seconds, condition, pause=0.01):
        end = time.monotonic() + seconds
        while True:
            found = condition()
            if found:
                return found
            if time.monotonic() > end:
                raise nodes.StartFailed(f"{what}: not within {seconds:g} s")
            time.sleep(pause)

    def join(self, at, seconds=60.0):
        """Makes a running node a voter."""
        self.change(at, seconds, lambda roles: at + 1 in roles, "add", id=at + 1, address=self.addresses[at])
        self.change(at, seconds, lambda roles: roles.get(at + 1) == VOTER, "assign", id=at + 1, role=VOTER)

    def change(self, at, seconds, done, name, **fields):
        said = []

        def made():
            leader = self.find_leader()
            if leader is None:
                return False
            reply = self.ask(leader, name, timeout=seconds, **fields)
            said.append(reply)
            servers = self.ask(leader, "cluster", format=1)
            return bool(servers) and "servers" in servers and done({s["id"]: s["role"] for s in servers["servers"]})

        try:
            self.until(name, seconds, made)
        except nodes.StartFailed as error:
            raise nodes.StartFailed(f"{error}; node {at + 1}: {said[-1:]}") from None

    def holds(self, at, database, content):
        """Whether the node's own copy of a small database has these bytes in it."""
        reply = self.ask(at, "dump", filename=database)
        return bool(reply) and any(content in data for _, data in reply.get("files", []))

    # -- what it takes
    def processor(self):
        """Seconds of processor time that the living nodes have taken so far."""
        return sum(nodes.processor_seconds(self.hosts[at].pid) for at in self.live())

    def memory_mib(self):
        """What each living node has in memory."""
        return [status_mib(self.hosts[at].pid, "VmRSS") for at in self.live()]

    def peaks_mib(self):
        """What each living node had in memory at most."""
        return [status_mib(self.hosts[at].pid, "VmHWM") for at in self.live()]


class FarCluster(Cluster):
    """A cluster whose nodes know each other by the addresses of a relay, which makes a round trip take `rtt_ms`. Clients go around it."""

    def __init__(self, relay, rtt_ms, program, luts, *rest):
        self.relay_program, self.rtt_ms, self.relay = relay, rtt_ms, None
        self.targets = [nodes.free_address() for _ in luts]
        super().__init__(program, luts, *rest)

    def direct(self, at):
        return self.targets[at]

    def start(self, at, wrapper=()):
        self.relay = self.relay or nodes.Relay(self.relay_program, self.rtt_ms, zip(self.addresses, self.targets))
        super().start(at, wrapper)
        self.hosts[at].address = self.direct(at)

    def close(self):
        super().close()
        self.relay.close()


class NodeProgram(subprocess.Popen):
    """One node of dqlite-node; it serves once this returns."""

    def __init__(self, options, folder, log, seconds=20.0):
        # It says soon who has a vote.
        environment = {"LIBDQLITE_SERVER_REFRESH_MS": "200", **os.environ}
        with open(log, "w") as said:
            super().__init__(["dqlite-node", *options], env=environment, cwd=folder, stdin=subprocess.DEVNULL, stdout=said, stderr=said)
        end = time.monotonic() + seconds
        while " serves at " not in open(log).read():
            if self.poll() is not None or time.monotonic() > end:
                self.kill()
                raise nodes.StartFailed(open(log).read()[-2000:] or f"dqlite-node: no answer in {seconds:g} s")
            time.sleep(0.01)

    def kill(self):
        super().kill()
        self.wait()


class NodePrograms(Cluster):
    """Three nodes of dqlite-node, all of them voters. PATH has the program."""

    def __init__(self, base, *options):
        try:
            super().__init__("dqlite-node", [None] * 3, base, options)
        except BaseException:
            self.close()
            raise

    def first_options(self, at):
        """The command line of the first start; later ones need --data alone."""
        how = ["--join", self.addresses[0]] if at else ["--new-cluster"]
        return ["--data", f"node{at + 1}", "--address", self.addresses[at], *self.options, *how]

    def start(self, at):
        options = self.first_options(at)
        again = os.listdir(self.directory(at))
        self.hosts[at] = NodeProgram(options[:2] if again else options, self.base, f"{self.directory(at)}.log")

    def join(self, at, seconds=60.0):
        """It has joined by itself, and is given a vote."""
        def votes():
            servers = (self.ask(0, "cluster", format=1) or {}).get("servers", [])
            return (self.addresses[at], VOTER) in [(server["address"], server["role"]) for server in servers]
        self.until(f"the vote of node {at + 1}", seconds, votes)
