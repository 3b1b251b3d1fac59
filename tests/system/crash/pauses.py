"""Pauses nodes of a cluster of three with SIGSTOP while clients write and read, and records what they see."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from harness import Client, Failure, until
from harness.probes import dump
from harness.tools import wire_client

LATENCY_MS = 60
ELECTION = 15 * LATENCY_MS / 1000
DATABASE = "registers"
# Writer 0 belongs to the rounds, and the others run in the background.
WRITERS = 3
SELECT = "SELECT writer, n FROM registers"
READ = wire_client.encode_request("query_sql", db=0, sql=SELECT)


class Registers:
    """A number for each writer that only grows, and the reads that were older than what was acknowledged before they were sent."""

    def __init__(self):
        self.sent, self.acknowledged, self.stale = [0] * WRITERS, [0] * WRITERS, []

    def write(self, client, writer):
        number = self.sent[writer] = self.acknowledged[writer] + 1
        client.execute(f"UPDATE registers SET n = {number}, mark = 'mark-{writer}-{number}.' WHERE writer = {writer}")
        self.acknowledged[writer] = number

    def judge(self, least, found, where):
        for writer in range(WRITERS):
            if not least[writer] <= found.get(writer, -1) <= self.sent[writer]:
                self.stale.append(f"{where}: writer {writer} reads {found.get(writer)}, acknowledged {least[writer]}, sent {self.sent[writer]}")


class Reader:
    """A connection whose query waits in the socket of a paused node."""

    def __init__(self, registers, node):
        self._registers, self._unsent, self._least = registers, READ, None
        self._connection, self._is_opening = wire_client.Conn(node.address, timeout=10), node.is_paused()
        self._where = f"a connection to node {node.id} from {'during' if self._is_opening else 'before'} its pause"
        self._connection.send(wire_client.encode_request("open", filename=DATABASE))
        if not self._is_opening and self._connection.recv()["response"] != "db":
            raise Failure(f"node {node.id} does not lead")

    def send_header(self):
        """The socket then has something to read before the other nodes' messages come."""
        self._connection.send(READ[:8])
        self._unsent = READ[8:]

    def ask(self):
        self._least = list(self._registers.acknowledged)
        self._connection.send(self._unsent)
        self._unsent = READ
        return self

    def is_answered(self, seconds):
        """Takes the waiting response, and keeps asking that long. A refusal or the end of the connection is an answer too."""
        end = time.monotonic() + seconds
        try:
            if self._is_opening and self._connection.recv()["response"] != "db":
                return True
            while (response := self._connection.recv())["response"] == "rows":
                self._registers.judge(self._least, {writer: n for (_, writer), (_, n) in response["rows"]}, self._where)
                if time.monotonic() > end:
                    break
                self.ask()
        except (OSError, EOFError) as error:
            return not isinstance(error, socket.timeout)
        finally:
            self._connection.close()
        return True


def count_unanswered(readers, seconds):
    with ThreadPoolExecutor(len(readers) or 1) as pool:
        return list(pool.map(lambda reader: reader.is_answered(seconds), readers)).count(False)


class Pauses:
    """Every other round pauses the leader until another one has written. The rest pause a follower, or any nodes briefly."""

    def __init__(self, cluster, host, chance):
        self._cluster, self._has_metrics, self._chance = cluster, not host.is_c, chance
        self.registers, self.failover_seconds, self.needless_elections, self.unanswered = Registers(), [], [], 0
        for number in (1, 2, 3):
            cluster.grow(1, f"latency={LATENCY_MS}", host=host, environment={"LIBDQLITE_METRICS": cluster.metrics_address(number)})
        cluster.execute("CREATE TABLE IF NOT EXISTS registers(writer INTEGER PRIMARY KEY, n INT, mark TEXT)", database=DATABASE)
        for writer in range(WRITERS):
            cluster.execute("REPLACE INTO registers VALUES(?, 0, '')", [writer], DATABASE)

    def run(self, rounds):
        """Ends early after a stale read."""
        ending = threading.Event()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._keep_writing, writer, ending) for writer in range(1, WRITERS)]
            try:
                for turn in range(rounds):
                    (self._chance.choice((self._pause_follower, self._pause_briefly)) if turn % 2 else self._pause_leader)()
                    if self.registers.stale:
                        break
            finally:
                ending.set()
        for writer in writers:
            writer.result()
        self.registers.judge(self.registers.acknowledged, dict(self._cluster.query(SELECT, DATABASE)), "the end")

    def _keep_writing(self, writer, ending):
        while not ending.wait(0.02):
            for node in self._cluster:
                if node.is_paused():
                    continue
                with suppress(Failure), closing(Client(node.address, timeout=1)) as client:
                    client.call("open", filename=DATABASE)
                    while not ending.wait(0.003):
                        self.registers.write(client, writer)

    def _write(self, count=1):
        def attempt(leader):
            with closing(Client(leader.address, timeout=2)) as client:
                client.call("open", filename=DATABASE)
                self.registers.write(client, 0)

        for _ in range(count):
            self._cluster.on_leader(attempt, retry=Failure)

    def _leader_and_term(self):
        leader, asked = self._cluster.leader(), [node for node in self._cluster if self._has_metrics and not node.is_paused()]
        return leader.id, max((self._cluster.metrics(node)["dqlite_term"] for node in asked), default=None)

    def _watch_return(self, node, before):
        until(f"node {node.id} to follow", lambda: node.call("leader")["id"] == self._cluster.leader().id)
        self._write()
        # Long enough for an election that nobody needed.
        time.sleep(2.5 * ELECTION)
        if (after := self._leader_and_term()) != before:
            self.needless_elections.append(f"node {node.id} resumed: leader and term {before} became {after}")
        mark = f"mark-0-{self.registers.acknowledged[0]}.".encode()
        until(f"node {node.id} to catch up", lambda: mark in dump(node, DATABASE))

    def _pause_leader(self):
        old, readers = self._cluster.on_leader(lambda leader: (leader, [Reader(self.registers, leader) for _ in range(9)]), retry=Failure)
        early, halves, late = readers[0::3], readers[1::3], readers[2::3]
        old.pause()
        began = time.monotonic()
        for reader in early:
            reader.ask()
        for reader in halves:
            reader.send_header()
        self._write()
        self.failover_seconds.append(time.monotonic() - began)
        self._write(2)
        time.sleep(self._chance.uniform(0, 3 * ELECTION))
        for reader in late + halves:
            reader.ask()
        readers += [Reader(self.registers, old).ask() for _ in range(2)]
        before = self._leader_and_term()
        old.resume()
        self.unanswered += count_unanswered(readers, 2 * ELECTION)
        self._watch_return(old, before)

    def _pause_follower(self):
        before, node = self._leader_and_term(), self._chance.choice(self._cluster.followers())
        node.pause()
        self._write(3)
        time.sleep(self._chance.uniform(0.1, 4 * ELECTION))
        self._write(3)
        node.resume()
        self._watch_return(node, before)

    def _pause_briefly(self):
        """Two nodes at once, or one for less than an election timeout. Any outcome is right except a stale read."""
        victims, readers = self._chance.sample(list(self._cluster), self._chance.choice((1, 2))), []
        for node in self._cluster:
            with suppress(Failure, OSError, EOFError):
                readers += [Reader(self.registers, node).ask() for _ in range(2)]
        for node in victims:
            node.pause()
        time.sleep(self._chance.uniform(0, 2 if len(victims) == 2 else 0.8) * ELECTION)
        for node in victims:
            node.resume()
        count_unanswered(readers, ELECTION)
        self._write()
