"""Clients that write to a tapped cluster during its faults."""

import collections
import random
import threading
from contextlib import closing

from harness import Client, Failure
from interop.mixed import checks
from interop.mixed.replicas import DATABASE, stop_and_compare

ROWS_PER_SECOND = 60


def content(writer, n):
    return (f"{writer}:{n};" * 200)[: 40 if n % 25 else 1800]


class Load:
    """Writes inside each of its `with` blocks. With `reads`, one more client reads rows that were acknowledged before it asked."""

    def __init__(self, cluster, writers=3, timeout=2.0, reads=False):
        self._cluster, self._timeout, self._has_reader = cluster, timeout, reads
        self._acknowledged, self._sent, self._refusals = [0] * writers, [0] * writers, collections.Counter()
        self._ending, self._threads, self._reads, self._wrong_reads = threading.Event(), [], 0, []
        cluster.execute("CREATE TABLE IF NOT EXISTS ledger(writer INTEGER, n INTEGER, value TEXT, PRIMARY KEY(writer, n))", database=DATABASE)

    def __enter__(self):
        self._ending.clear()
        steps = [(self._write, writer) for writer in range(len(self._sent))] + [(self._read,)] * self._has_reader
        self._threads = [threading.Thread(target=self._repeat, args=step) for step in steps]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._ending.set()
        for thread in self._threads:
            thread.join()

    def total(self):
        return sum(self._acknowledged)

    def more(self, count):
        """Waits until that many more rows were acknowledged."""
        aim = self.total() + count
        self._cluster.wait(lambda: f"{aim - self.total()} more rows, after the refusals {self._refusals}", 60, lambda: self.total() >= aim)

    def write(self, count):
        with self:
            self.more(count)

    def finish(self):
        """Stops the cluster. All nodes hold every acknowledged row and none that was never sent, and their messages obey W1 to W12."""
        rows, tap = stop_and_compare(self._cluster), self._cluster.tap
        assert not self._wrong_reads, self._wrong_reads
        assert self._reads or not self._has_reader, "nothing was read"
        for writer, top in enumerate(self._acknowledged):
            for n in range(1, top + 1):
                assert rows.get((writer, n)) == content(writer, n), f"writer {writer}: row {n} of {top} is lost or changed"
        for writer, n in rows:
            assert n <= self._sent[writer], f"writer {writer}: row {n} was never sent"
        tap.close()
        violations, _ = checks.check(tap.capture)
        assert not violations, violations
        assert not tap.log.read_text(), "the proxy complained"

    def _repeat(self, step, *arguments):
        """On the leader, as a random node names it."""
        while not self._ending.is_set():
            asked = random.choice(self._cluster.members)
            try:
                if leader := self._cluster.leaders([asked])[asked]:
                    with closing(Client(self._cluster[leader].address, self._timeout)) as client:
                        client.call("open", filename=DATABASE)
                        while not self._ending.is_set():
                            step(client, *arguments)
            except Failure as error:
                self._refusals[str(error)] += 1
            self._ending.wait(0.02)

    def _write(self, client, writer):
        # The same row until it is acknowledged, since a lost response may mean either.
        n = self._sent[writer] = self._acknowledged[writer] + 1
        client.execute("INSERT OR REPLACE INTO ledger(writer, n, value) VALUES(?, ?, ?)", [writer, n, content(writer, n)])
        self._acknowledged[writer] = n
        self._ending.wait(len(self._sent) / ROWS_PER_SECOND)

    def _read(self, client):
        writer, top = random.choice(list(enumerate(self._acknowledged)))
        if top:
            n = random.choice((top, random.randint(1, top)))
            found = client.query(f"SELECT value FROM ledger WHERE writer = {writer} AND n = {n}")
            self._reads += 1
            if found != [[content(writer, n)]]:
                self._wrong_reads.append(f"row {n} of writer {writer}, {top} acknowledged, reads as {found!s:.80}")
        self._ending.wait(0.01)
