"""SQLite's allocations fail at random under concurrent clients.

Acknowledged transactions must be whole, refused ones absent, results right, and the node and its connections usable afterwards.
"""

import ctypes
import mmap
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from harness import Failure, Unavailable, compile_shim, until

pytestmark = pytest.mark.soak

SQLITE_NOMEM = 7
CLIENTS = 6
SCHEMA = """
    CREATE TABLE parts(tx, part, body, PRIMARY KEY(tx, part));
    CREATE TABLE counter AS SELECT 0 AS n;
    CREATE TABLE fixed(id INTEGER PRIMARY KEY, body TEXT, at DATETIME, raw BLOB);
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40)
    INSERT INTO fixed SELECT i, hex(randomblob(i * 60)), '2020-01-01 10:00:00', randomblob(i * 50) FROM n"""
LIST = "SELECT id, body, at, raw, zeroblob(id), id * 1.5 FROM fixed"
BODY = "x" * 700
WHOLE = [2, 1 + 2, 2 * len(BODY)]


class Rule(ctypes.Structure):
    _fields_ = [(name, ctypes.c_int) for name in ("one_in", "burst", "hides", "failed")]


class Writer:
    """Each of its transactions inserts the parts 1 and 2."""

    def __init__(self, node, number, seed, listed):
        self._node, self._number, self._chance, self._listed = node, number, random.Random(f"{seed} {number}"), listed
        self._client = node.open("app")
        # What each transaction may have left.
        self.allowed, self.increments, self.faults = {}, set(), []

    def run(self, is_over):
        while not is_over.is_set():
            tx = f"{self._number}-{len(self.allowed)}"
            work = self._chance.choice([self._single, self._returning, self._savepoint, self._increment, self._schema])
            try:
                self.allowed[tx] = [work(tx)]
            except Unavailable:
                self.allowed[tx] = [None, WHOLE]
                self._recover()
            except Failure:
                self.allowed[tx] = [None]
                self._recover()

    def use_once_more(self):
        self._read()
        self._client.execute("UPDATE counter SET n = n")

    def _read(self):
        # The text varies, so that it is compiled again.
        if self._client.query(f"{LIST} WHERE id < {self._chance.randint(50, 9999)}") != self._listed:
            self.faults.append("wrong rows")

    def _insert(self, tx, part):
        self._client.execute("INSERT INTO parts VALUES(?, ?, ?)", [tx, part, BODY])

    def _single(self, tx):
        self._client.execute("INSERT INTO parts VALUES(?1, 1, ?2), (?1, 2, ?2)", [tx, BODY])
        return WHOLE

    def _returning(self, tx):
        if self._client.query("INSERT INTO parts VALUES(?1, 1, ?2), (?1, 2, ?2) RETURNING body", [tx, BODY]) != [[BODY]] * 2:
            self.faults.append("wrong rows from RETURNING")
        return WHOLE

    def _savepoint(self, tx):
        self._client.execute("BEGIN IMMEDIATE")
        self._insert(tx, 1)
        self._client.execute("SAVEPOINT s")
        self._insert(tx, 3)
        self._client.execute("ROLLBACK TO s")
        self._insert(tx, 2)
        self._client.execute("COMMIT")
        return WHOLE

    def _increment(self, tx):
        self.increments.add(tx)
        self._client.execute("BEGIN")
        self._read()
        for [count] in self._client.query("SELECT n FROM counter"):
            self._client.execute("UPDATE counter SET n = ?", [count + 1])
        self._insert(tx, 1)
        self._insert(tx, 2)
        self._client.execute("COMMIT")
        return WHOLE

    def _schema(self, _tx):
        self._client.execute(self._chance.choice(["CREATE TABLE IF NOT EXISTS s{}(a)", "DROP TABLE IF EXISTS s{}"]).format(self._number))

    def _recover(self):
        def has_no_transaction():
            try:
                self._client.execute("ROLLBACK")
            except Unavailable:
                self._client.close()
                self._node.require_running()
                with suppress(Failure):
                    self._client = self._node.open("app")
                return False
            except Failure as refusal:
                return refusal.code != SQLITE_NOMEM
            return True

        until("a rollback", has_no_transaction)


@pytest.fixture
def find_faults(cluster, c_host, folder, seed, size):
    def run(one_in, burst, hides=False):
        path = folder / "rule"
        path.write_bytes(bytes(Rule()))
        with path.open("r+b") as file:
            rule = Rule.from_buffer(mmap.mmap(file.fileno(), 0))
        shim = compile_shim(Path(__file__).with_name("failing_allocations.c"), folder)
        node = cluster.start(cluster.new(host=c_host, environment={"LD_PRELOAD": str(shim), "ALLOCATION_RULE": str(path)}))
        cluster.execute(SCHEMA)
        listed, is_over = cluster.query(LIST), threading.Event()
        writers = [Writer(node, number, seed, listed) for number in range(CLIENTS)]
        rule.burst, rule.hides, rule.one_in = burst, hides, one_in
        with ThreadPoolExecutor(CLIENTS) as pool:
            runs = [pool.submit(writer.run, is_over) for writer in writers]
            try:
                until("the failures", lambda: rule.failed >= size("failures", 1000) * burst or any(it.done() for it in runs), 3600)
            finally:
                rule.one_in = 0
                is_over.set()
        for writer, done in zip(writers, runs):
            done.result()
            writer.use_once_more()

        stored = {tx: rest for tx, *rest in cluster.query("SELECT tx, count(*), sum(part), sum(length(body)) FROM parts GROUP BY tx")}
        assert stored, "nothing has committed"
        faults = [fault for writer in writers for fault in writer.faults]
        faults += [f"{tx} left {stored.get(tx)}" for writer in writers for tx, allowed in writer.allowed.items() if stored.get(tx) not in allowed]
        if cluster.query("SELECT n FROM counter") != [[sum(len(writer.increments & stored.keys()) for writer in writers)]]:
            faults.append("a lost update")
        assert cluster.query("PRAGMA integrity_check") == [["ok"]]
        return faults

    return run


@pytest.mark.parametrize(("one_in", "burst"), [(100, 1), (1000, 1), (500, 5)])
def test_failed_allocations_cause_no_wrong_result(find_faults, one_in, burst):
    assert find_faults(one_in, burst) == []


def test_a_node_that_hides_failed_allocations_is_caught(find_faults):
    assert find_faults(100, 1, hides=True)
