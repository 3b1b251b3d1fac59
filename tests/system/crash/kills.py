"""Kills a node under load, again and again: every acknowledged commit must be there at the next start.

Each writer inserts the numbers 1, 2, 3 and so on into a ledger. Odd writers insert two rows in an explicit transaction, even ones a single row.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from harness import Client, Failure, retry

WRITERS = 4
SIZES = (10, 100, 1000, 5000, 40000)
INSERT = "INSERT INTO ledger(writer, n, part, value) VALUES(?, ?, ?, ?)"
# SQLITE_BUSY and SQLITE_BUSY_SNAPSHOT.
OTHERS_WRITE = (5, 517)


def value(writer, n):
    """Bytes that follow from the key, so that a wrong or torn row is seen."""
    size = SIZES[(writer * 7 + n) % len(SIZES)] if n % 10 == 0 else 60
    return (f"{writer}:{n};".encode() * (size // 4 + 1))[:size]


def succeeds(client, sql, parameters=()):
    try:
        client.execute(sql, parameters)
    except Failure as error:
        if error.code not in OTHERS_WRITE:
            raise
        return False
    return True


def commits(client, writer, n):
    if writer % 2 == 0:
        return succeeds(client, INSERT, [writer, n, 0, value(writer, n)])
    if not succeeds(client, "BEGIN IMMEDIATE"):
        return False
    done = all(succeeds(client, INSERT, [writer, n, part, value(writer, n)]) for part in (0, 1)) and succeeds(client, "COMMIT")
    if not done:
        succeeds(client, "ROLLBACK")
    return done


class Ledger:
    """Each start of its node takes one of `hosts` at random. Half of them make a snapshot every few commits."""

    def __init__(self, cluster, hosts, chance, environment=None):
        self._cluster, self._hosts, self._chance = cluster, hosts, chance
        self._acknowledged = [0] * WRITERS
        self.node = cluster.new(environment=environment)

    def start(self, database):
        self._launch()
        self._cluster.wait_until_ready(self.node)
        return retry("a leader", lambda: self.node.open(database))

    def run(self, cycles, after_kill=lambda: None):
        for _ in range(cycles):
            self._restart_and_audit("rowid > (SELECT max(rowid) FROM ledger) - 40")
            self._kill_under_load()
            after_kill()
        found = self._restart_and_audit("1").query("PRAGMA integrity_check")
        assert found == [["ok"]], found
        assert any(self._acknowledged), "nothing was written"
        self.node.kill()

    def _launch(self):
        host, options = self._chance.choice(self._hosts), self._chance.choice((["snapshot=16,32"], []))
        print("start on", host.name, *options)
        self._cluster.start(self.node, *options, host=host, wait=False)

    def _kill_within(self, earliest, latest):
        try:
            time.sleep(self._chance.uniform(earliest, latest))
        finally:
            self.node.kill()

    def _kill_under_load(self):
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._write, writer) for writer in range(WRITERS)]
            self._kill_within(0.02, 0.27)
        for writer in writers:
            writer.result()

    def _write(self, writer):
        try:
            with closing(Client(self.node.address)) as client:
                client.call("open", filename="ledger")
                while True:
                    if commits(client, writer, self._acknowledged[writer] + 1):
                        self._acknowledged[writer] += 1
        except Failure as error:
            # The kill ends the connection without a response.
            if error.code:
                raise

    def _restart_and_audit(self, rows_to_compare):
        if self._chance.random() < 0.1:
            self._launch()
            self._kill_within(0, 0.03)
        client = self.start("ledger")
        client.execute("CREATE TABLE IF NOT EXISTS ledger(writer INT, n INT, part INT, value BLOB)")
        found = {writer: rest for writer, *rest in client.query("SELECT writer, max(n), count(*), count(DISTINCT n) FROM ledger GROUP BY writer")}
        for writer, least in enumerate(self._acknowledged):
            top, rows, numbers = found.get(writer, (0, 0, 0))
            assert least <= top <= least + 1, f"writer {writer}: {least} was acknowledged, {top} is the last one there"
            assert numbers == top, f"writer {writer}: {top - numbers} numbers of {top} are missing"
            assert rows == numbers * (writer % 2 + 1), f"writer {writer}: {rows} rows for {numbers} transactions"
            self._acknowledged[writer] = top
        for writer, n, blob in client.query(f"SELECT writer, n, value FROM ledger WHERE {rows_to_compare}"):
            assert blob == value(writer, n), f"writer {writer}: the value of {n} is wrong"
        return client
