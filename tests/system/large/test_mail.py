"""A database larger than the memory of its nodes, from its import to its backup.

A mail archive (mail.py) becomes a cluster of three nodes with a budget and one without. Clients read and write all the time. Meanwhile each
node scans the largest table, sends a dump and computes its checksum; a backup is made; nodes lag, are killed and replaced. Then all nodes
must have equal checksums at equal indexes, and each acknowledged message. Changes that exceed one log entry must commit.

Sizes: `mib` of the database, at least 640 to exceed one entry; `memory`, the budget; `seconds` during which nodes are killed.
It needs 14 times the database on the disk, and twice in memory. `-s` shows the time and memory of each step.
"""

import random
import shutil
import sqlite3
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
from harness import Busy, Client, Failure, Unavailable, retry, until
from harness.client import LEADER_CHANGED, SQLITE_BUSY
from harness.probes import peak_of, status_mib
from harness.tools import wire_client
from large import mail

PATIENCE = 1800.0
CLIENTS = 4
LAG_MIB = 256
LIMITED = (1, 2, 3)
FOLLOWER_READS = 1


class Steps:
    """Prints what each step took, and keeps each node's peak memory in MiB."""

    def __init__(self, cluster):
        self._cluster, self.peaks = cluster, {}

    @contextmanager
    def __call__(self, what):
        began = time.monotonic()
        yield
        self._measure()
        print(f"{what}: {time.monotonic() - began:.1f} s, peaks so far {self.peaks} MiB", flush=True)

    def kill(self, number):
        self._measure()
        self._cluster[number].require_running()
        self._cluster.kill(number)

    def _measure(self):
        for node in self._cluster.running():
            number = self._cluster.number(node)
            self.peaks[number] = max(self.peaks.get(number, 0), round(status_mib(node.pid, "VmHWM")))


class Users:
    """Clients that work until `close`. `answers` has the code of each response, which is 0 for success."""

    def __init__(self, cluster, count):
        self._cluster, self._count, self._over = cluster, count, threading.Event()
        self.delivered, self.answers = [], []
        self._threads = [threading.Thread(target=self._work, args=[random.Random(number + 2)]) for number in range(CLIENTS)]
        for thread in self._threads:
            thread.start()

    def wait_for_answers(self, count):
        wanted = len(self.answers) + count
        until(f"{count} answers", lambda: len(self.answers) >= wanted, PATIENCE)

    def close(self):
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _work(self, chance):
        while not self._over.wait(0.1):
            with suppress(Failure, StopIteration), closing(Client(next(filter(self._cluster.leads, self._cluster)).address, PATIENCE)) as client:
                client.call("open", filename="mail")
                # The pause leaves the processor to nodes that catch up.
                while not self._over.wait(0.005):
                    self._act(client, *mail.action(chance, self._count))

    def _act(self, client, sql, parameters):
        try:
            (client.query if sql.startswith("SELECT") else client.execute)(sql, parameters)
        except Failure as error:
            if error.code:
                self.answers.append(error.code)
            raise
        self.answers.append(0)
        if sql == mail.DELIVER:
            self.delivered.append(parameters[1])


def poll(what, attempt):
    """As `until`, for long waits that must not keep the nodes busy."""
    return until(what, lambda: attempt() or time.sleep(0.2) or False, PATIENCE)


def catch_up(cluster, which):
    def applied(node):
        return cluster.metrics(node).get("dqlite_applied_index", 0)

    wanted = poll("the leader's index", lambda: applied(cluster.leader()))
    poll(f"node {cluster.number(which)} to catch up", lambda: applied(which) >= wanted)


def join(cluster, number, memory):
    cluster.start(number, "--join", cluster.servers(*cluster.running()), "--memory", str(memory))
    catch_up(cluster, number)


def scan(node):
    """On this node, whether it leads or not."""

    def attempt():
        node.require_running()
        with suppress(Busy, Unavailable), closing(node.connect()) as client:
            client.call("open", filename="mail", flags=FOLLOWER_READS)
            return client.query(mail.SCAN)

    assert poll("a scan", attempt) == [[1]], "the table is inconsistent"


def dumped_bytes(node):
    with closing(wire_client.Conn(node.address, timeout=60)) as connection:
        connection.send(wire_client.encode_request("dump", filename="mail"))
        size = int.from_bytes(connection.read(8)[:4], "little") * 8
        for done in range(0, size, 1 << 16):
            connection.read(min(1 << 16, size - done))
    return size


def lag_at_an_election(cluster, step):
    """All that the node lacks is of an earlier term than the leader's."""
    away = next(number for number in LIMITED if cluster[number] is not cluster.leader())
    step.kill(away)

    def rewrite(first):
        with suppress(Busy):
            sql = "UPDATE attachment SET content = CAST(randomblob(15999) || '=' AS BLOB) WHERE message BETWEEN ?1 AND ?1 + 63"
            cluster.execute(sql, [first], "mail")
            return True
        return False

    for mib in range(LAG_MIB):
        until("a write", lambda mib=mib: rewrite(64 * mib))
    leader = cluster.leader()

    def is_replaced():
        with suppress(Failure):
            leader.call("transfer", id=0)
        return cluster.leader() is not leader

    until("another leader", is_replaced)
    catch_up(cluster, cluster.start(away))


def kill_in_turn(cluster, step, users, chance, end):
    kills = 0
    while kills < len(LIMITED) or time.monotonic() < end:
        number = LIMITED[kills % len(LIMITED)]
        step.kill(number)
        users.wait_for_answers(chance.randrange(1000))
        with step(f"node {number} is up to date after a kill"):
            catch_up(cluster, cluster.start(number))
        # In a long run some nodes live long enough for a snapshot.
        users.wait_for_answers(chance.randrange(100 * (kills + 1)))
        kills += 1


def compare(cluster, users):
    def at_one_index():
        for node in cluster:
            catch_up(cluster, node)
        sums = [cluster.metrics(node, "checksums") for node in cluster]
        return len({found["dqlite_database_checksum_index"] for found in sums}) == 1 and sums

    sums = poll("equal indexes", at_one_index)
    assert all(found == sums[0] and len(found) == 2 for found in sums), sums
    stored = {name for (name,) in cluster.query("SELECT message_id FROM message WHERE message_id GLOB 'new.*'", "mail")}
    assert users.delivered and not set(users.delivered) - stored
    figures = cluster.metrics(1)
    assert sum(figures[f'dqlite_page_reads_total{{from="{source}"}}'] for source in ("system", "disk")) > 0
    assert figures["dqlite_page_errors_total"] == 0
    ratio = figures["dqlite_page_file_bytes"] / figures['dqlite_database_bytes{database="mail"}']
    print(f"{len(users.delivered)} messages delivered; the page file has {ratio:.2f} times the data")


@pytest.mark.shipped
@pytest.mark.on_disk
@pytest.mark.lasts(300)
def test_a_database_larger_than_memory(cluster, server, folder, size, chance):
    mib, memory, step, source, backup = size("mib", 640), size("memory", 16), Steps(cluster), folder / "mail.db", folder / "backup.db"
    cluster.patience = PATIENCE
    first, *_ = [cluster.new("--metrics", cluster.metrics_address(number), environment={"LIBDQLITE_SERVER_REFRESH_MS": "200"}) for number in range(1, 5)]
    restore = ["restore", "--new", first.directory, "--address", first.address, "--memory", str(memory), f"mail={source}"]

    def run(command, *words):
        with step(command):
            print(f"{command} took {peak_of([*server.command, command, *words]):.0f} MiB of memory")

    count = mail.create(source, mib)
    print(f"{count} messages, {source.stat().st_size >> 20} MiB")
    run(*restore)
    source.unlink()
    cluster.start(first)
    with closing(Users(cluster, count)) as users:
        for number in (2, 3, 4):
            with step(f"node {number} joins"):
                join(cluster, number, memory if number in LIMITED else 0)
        end = time.monotonic() + size("seconds", 20)
        for node in cluster:
            with step("a scan, a dump and a checksum at once"), ThreadPoolExecutor() as pool:
                sums, dumped = pool.submit(cluster.metrics, node, "checksums"), pool.submit(dumped_bytes, node)
                scan(node)
                assert len(sums.result()) == 2 and dumped.result() > mib << 19
        run("backup", "--servers", cluster.servers(), "mail", backup)
        with step(f"a node lags by {LAG_MIB} MiB at an election"):
            lag_at_an_election(cluster, step)
        with step("node 2 is replaced by an empty one"):
            step.kill(2)
            retry("its removal", lambda: server.attempt("remove", "--servers", cluster.servers(1, 3, 4), cluster[2].address), 120)
            cluster.empty(2)
            join(cluster, 2, memory)
        with step("nodes are killed in turn"):
            kill_in_turn(cluster, step, users, chance, end)
    print(f"answers by code: {Counter(users.answers)}")
    assert set(users.answers) <= {0, SQLITE_BUSY, *LEADER_CHANGED}
    assert max(step.peaks[number] for number in LIMITED) < memory + mib / 50 + 128
    compare(cluster, users)

    with step("an UPDATE of all attachments"):
        cluster.execute("UPDATE attachment SET content = randomblob(length(content))", database="mail")
    compare(cluster, users)
    assert max(step.peaks[number] for number in LIMITED) < memory + mib / 50 + 256
    for node in cluster:
        step.kill(node)
        shutil.rmtree(node.directory)
    with closing(sqlite3.connect(backup)) as connection:
        connection.execute("VACUUM INTO ?", [str(source)])
    run(*restore)
    run("check", first.directory)
    cluster.start(first)
    for sql in ("CREATE INDEX large ON attachment(content)", "VACUUM"):
        with step(sql):
            cluster.execute(sql, database="mail")
    scan(first)
