"""A cluster whose links go through tap.py, which records, delays and drops single messages. Like the capture, it names nodes by ID."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections import namedtuple
from contextlib import closing
from pathlib import Path

from crash.faulty_disk import SHIM, Fault, FaultyDisk
from harness import Cluster, Failure, Unavailable, compile_shim, free_address, until
from harness.membership import ROLES
from harness.tools import wire_client
from harness.waiting import TIMEOUT

# A snapshot can be lost without an answer: a C node ignores it while it takes its own. Leaders of both libraries repeat it after 30 s.
CATCH_UP_SECONDS = 30 + 20

Append = namedtuple("Append", "term end commit time")
Answer = namedtuple("Answer", "term rejected end time")


def eventually(what, seconds, condition, pause=0.02):
    """`until` for a costly condition: returns its first true result. `what` may be a function that describes the last state."""
    try:
        return until("it", lambda: condition() or time.sleep(pause) or False, seconds)
    except Failure as error:
        raise Failure(f"{what() if callable(what) else what}: {error}") from None


class Tap:
    """The process of tap.py."""

    def __init__(self, folder):
        self.capture, self.log = folder / "capture.jsonl", folder / "tap.log"
        self._routes, self._lock = {}, threading.Lock()
        with self.log.open("w") as log:
            command = [sys.executable, Path(__file__).with_name("tap.py"), self.capture]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)

    def route(self, node_id, address, target):
        self._routes[node_id] = {"listen": address, "target": target}

    def listen(self, node_id):
        self.tell("up", node=node_id, **self._routes[node_id])

    def tell(self, what, **arguments):
        with self._lock:
            print(json.dumps({"what": what, **arguments}), file=self.process.stdin, flush=True)
            answer = json.loads(self.process.stdout.readline() or '{"error": "the proxy ended"}')
        if "error" in answer:
            raise Failure(f"proxy: {what}: {answer['error']}")
        return answer

    def records(self):
        if not self.process.stdin.closed:
            # Flushes the capture.
            self.tell("state")
        with self.capture.open() as file:
            return [json.loads(line) for line in file if line.endswith("\n")]

    def term(self):
        """The highest in which a node has led."""
        return max((sent[2] for sent in self.tell("state")["sent"]), default=0)

    def close(self):
        self.process.stdin.close()
        self.process.wait(TIMEOUT)


class TappedCluster(Cluster):
    """One node for each of `hosts`, not yet started. A node counts as the leader only while no other says that it leads."""

    def __init__(self, hosts, folder, *options, latency=40, slow_disks=False):
        self.tap = Tap(folder)
        super().__init__(hosts[0], self.tap, f"latency={latency}", *options, folder=folder)
        self.enter_context(closing(self.tap))
        self.heartbeat, self.election = latency * 1.5 / 1000, latency * 15 / 1000
        self.members, self._started = list(range(1, len(hosts) + 1)), set()
        # More variables for the next starts of each node.
        self.environments = {n: {} for n in self.members}
        shim = slow_disks and compile_shim(SHIM, folder)
        self.disks = {n: FaultyDisk(shim, folder / f"disk{n}") for n in self.members if shim}
        for n, host in enumerate(hosts, 1):
            # Responses get lost here, so a request must end in time for another try.
            self.new(host=host, environment=self.disks[n].environment if shim else {}).timeout = 10

    # Processes

    def form(self, roles=("voter",) * 7):
        """Starts as many nodes as there are roles."""
        for n, role in zip(self.members, roles):
            self.join(n, role)
        return self

    def start(self, which, *options, host=None):
        n = self.number(which)
        self._setups[self[n]].host = host or self.host(n)
        if self.disks:
            self.slow(n, False)
        self.tap.listen(n)
        self.tap.tell("start", node=n, library=self.kind(n))
        node = super().start(n, *options, environment=self.environments[n])
        self._started.add(n)
        return node

    def kill(self, *which):
        for n in map(self.number, which):
            self.tap.tell("down", node=n, how="kill")
            super().kill(n)
            self._started.discard(n)

    def stop(self, n, seconds=30):
        node = self[n]
        try:
            node.send_signal(signal.SIGTERM)
            until(f"the stop of node {n} ({self.kind(n)})", lambda: not node.is_running(), seconds)
            node.stop()
        finally:
            node.kill()
            self.tap.tell("down", node=n, how="stop")
            self._started.discard(n)

    def pause(self, n):
        self.tap.tell("pause", node=n)
        self[n].send_signal(signal.SIGSTOP)

    def resume(self, n):
        self[n].resume()
        self.tap.tell("resume", node=n)

    def slow(self, n, is_slow):
        """Whether a sync takes this node two seconds from now on."""
        self.disks[n].set(Fault.SLOW_SYNCS if is_slow else Fault.NONE)

    def host(self, n):
        return self._setups[self[n]].host

    def kind(self, n):
        return self.host(n).name if self.host(n).is_c else "ours"

    def live(self):
        """The nodes that should be running."""
        return [n for n in self.members if n in self._started]

    def others(self, *excluded):
        return [n for n in self.members if n not in excluded]

    def check_alive(self):
        for n in self.live():
            self[n].require_running()

    def wait(self, what, seconds, condition):
        try:
            return eventually(what, seconds, condition)
        except Failure as error:
            self.check_alive()
            raise Failure(f"{error}; the nodes name the leaders {self.leaders()}") from None

    # The network

    def rule(self, source, to, **rule):
        self.tap.tell("rule", source=source, to=to, rule=rule)

    def delay(self, round_trip_ms):
        """For all links; `heal` leaves it."""
        self.tap.tell("delay", seconds=round_trip_ms / 2000)

    def cut(self, one, others=None, how="drop"):
        """In both directions."""
        others = others or self.others(one)
        self.rule([one], others, **{how: True})
        self.rule(others, [one], **{how: True})

    def heal(self):
        self.rule(self.members, self.members)

    def change_address(self, n):
        node = self[n]
        node.address, self._setups[node].proxy = free_address(), free_address()
        self.tap.route(n, self._address(node), node.address)

    # Clients

    def conn(self, n, timeout=5.0):
        """A connection that returns failure responses instead of raising them."""
        return wire_client.Conn(self[n].address, timeout=timeout)

    def ask(self, n, request, timeout=5.0, **fields):
        """The response, or None."""
        try:
            with closing(wire_client.Conn(self[n].address, timeout=timeout)) as connection:
                return connection.call(request, **fields)
        except (OSError, EOFError):
            return None

    def number_of(self, address):
        return next((node.id for node in self if self._address(node) == address), None)

    def leaders(self, among=None):
        """Whom each node takes for the leader."""
        return {n: self.number_of((self.ask(n, "leader", 2.0) or {}).get("address")) for n in among or self.live()}

    def leader_now(self, among=None):
        claimants = [n for n, leader in self.leaders(among).items() if leader == n]
        return claimants[0] if len(claimants) == 1 else None

    def leader_id(self, seconds=None, among=None):
        return self.wait("a leader", seconds or 40 * self.election + 10, lambda: self.leader_now(among))

    def on_leader(self, work, among=(), retry=Unavailable):
        numbers = [self.number(it) for it in among]
        return super().on_leader(lambda leader: self.leader_now(numbers) == leader.id and work(leader), among, retry)

    def leads(self, which):
        n = self.number(which)
        return n in self._started and self.leaders([n])[n] == n

    # Replication

    def settle(self, seconds=CATCH_UP_SECONDS):
        """Waits until all voters and stand-bys have all entries, and know that they are committed."""

        def is_quiet(followers):
            return len({sent.end for sent, _ in followers}) <= 1 and all(
                sent.end == sent.commit == answer.end and answer.time >= sent.time - 1 for sent, answer in followers
            )

        self._wait_for_followers(is_quiet, seconds)

    def settle_live(self, seconds=CATCH_UP_SECONDS):
        """While writers go on: waits until they are near the end of the leader's log."""
        self._wait_for_followers(lambda followers: all(answer.end >= sent.end - 50 for sent, answer in followers), seconds)

    def catch_up(self):
        """As `settle_live`, and they have all that is committed now.

        Only new answers count: the tap still has those from before a node's restart, and from the leader's earlier terms.
        """
        began = time.time()
        committed = max(Append(*rest).commit for _, _, *rest in self.tap.tell("state")["sent"])

        def keep_up(followers):
            return all(answer.time > began and answer.end >= max(committed, sent.end - 50) for sent, answer in followers)

        self._wait_for_followers(keep_up, TIMEOUT)

    def _wait_for_followers(self, condition, seconds):
        """`condition` gets the newest append to each follower and its newest answer, once all accept the leader's term."""

        def holds():
            leader = self.leader_now()
            servers = leader and (self.ask(leader, "cluster", format=1) or {}).get("servers")
            if not servers:
                return False
            state = self.tap.tell("state")
            appends = {to: Append(*rest) for source, to, *rest in state["sent"] if source == leader}
            answers = {source: Answer(*rest) for source, to, *rest in state["answered"] if to == leader}
            replicas = {server["id"] for server in servers if ROLES[server["role"]] != "spare"}
            followers = [(appends.get(n), answers.get(n)) for n in self.live() if n in replicas and n != leader]
            return all(sent and answer and answer.term == sent.term and not answer.rejected for sent, answer in followers) and condition(followers)

        self.wait(lambda: f"followers that keep up, found {self.tap.tell('state')}", seconds, holds)
