"""Many features at once, for endurance runs and sanitizers. Clients move money between rows, and check its sum."""

from __future__ import annotations

import random
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager

from .client import Busy, Client
from .cluster import Cluster
from .waiting import Failure, Unavailable, retry

ROWS = 2000
TABLE = f"""CREATE TABLE t(id INTEGER PRIMARY KEY, n, body);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS}) INSERT INTO t SELECT i, 0, randomblob(3000) FROM n"""
SUMS = {"scan": "SELECT sum(n) FROM t", "join": f"SELECT sum(y.n) FROM t x JOIN t y ON y.id = x.id * 7 % {ROWS} + 1"}
REQUESTS = [*["write"] * 4, *["transaction"] * 4, "scan", "scan", "join", "rows", "schema", "abandon", "interrupt", "reconnect"]
# The steps that any host can take, and those that need dqlite-node.
HOST_STEPS = ["transfer", "transfer", "stop", "kill"]
SERVER_STEPS = [*HOST_STEPS, "verify", "backup", "top", "status"]


class BusyCluster:
    """Six clients on the database `app`. The first node is never restarted."""

    def __init__(self, cluster: Cluster, seed: int, tolerated: type[Failure] = Busy) -> None:
        """After a `tolerated` error, a client connects again."""
        self._cluster, self._chance, self._seed, self._tolerated = cluster, random.Random(seed), seed, tolerated
        self._is_over = threading.Event()
        self._counts = [Counter[str]() for _ in range(6)]
        self._errors: list[Exception] = []
        cluster.execute(TABLE)

    def requests(self) -> int:
        return sum(counts["requests"] for counts in self._counts)

    def wrong_sums(self) -> int:
        return sum(counts["wrong sums"] for counts in self._counts)

    @contextmanager
    def clients(self) -> Iterator[None]:
        threads = [threading.Thread(target=self._work, args=[number]) for number in range(len(self._counts))]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            for thread in threads:
                thread.join()
        self._raise_errors()

    def disturb(self, steps: Sequence[str]) -> None:
        """Takes one of these steps. Fails if a node has ended, or a client has had an error that no step explains."""
        cluster, step = self._cluster, self._chance.choice(steps)
        self._raise_errors()
        for node in cluster:
            node.require_running()
        if step == "transfer":
            cluster.transfer(self._chance.choice(list(cluster)))
        elif step in ("stop", "kill"):
            node = self._chance.choice(list(cluster)[1:])
            end: Callable[[], object] = node.stop if step == "stop" else node.kill
            end()
            cluster.start(node)
        else:
            # A command may fail until a restarted node has caught up.
            words = ["app", str(cluster.folder / "copy")] if step == "backup" else []
            retry(step, lambda: cluster.program.attempt(step, "--servers", cluster.servers(), *words))
            (cluster.folder / "copy").unlink(missing_ok=True)

    def _raise_errors(self) -> None:
        if self._errors:
            raise self._errors[0]

    def _work(self, number: int) -> None:
        chance = random.Random(f"{self._seed} {number}")
        try:
            # Only the main thread may look at the processes, which it restarts.
            addresses = deque(node.address for node in self._cluster)
            while not self._is_over.is_set():
                try:
                    self._session(addresses[0], chance, self._counts[number])
                except Unavailable:
                    addresses.rotate()
                    self._is_over.wait(0.05)
                except self._tolerated:
                    continue
        except Exception as error:  # noqa: BLE001 - the main thread raises it
            self._errors.append(error)

    def _session(self, address: str, chance: random.Random, counts: Counter[str]) -> None:
        with closing(Client(address, self._cluster.patience)) as client:
            client.call("open", filename="app")
            while not self._is_over.is_set():
                kind, one, other = chance.choice(REQUESTS), chance.randint(1, ROWS // 2), chance.randint(ROWS // 2 + 1, ROWS)
                move = f"UPDATE t SET n = n + iif(id = {one}, 1, -1), body = randomblob({chance.randint(9, 6000)}) WHERE id IN ({one}, {other})"
                counts["requests"] += 1
                if kind == "write":
                    client.execute(move)
                elif kind == "transaction":
                    client.execute(chance.choice(["BEGIN", "BEGIN IMMEDIATE"]))
                    client.query(f"SELECT n AS c{one} FROM t WHERE id = {other}")
                    client.execute(move)
                    client.execute("COMMIT")
                elif kind in SUMS:
                    counts["wrong sums"] += client.query(SUMS[kind]) != [[0]]
                elif kind == "rows":
                    client.query("SELECT id, n FROM t LIMIT 400")
                elif kind == "schema":
                    client.execute(f"BEGIN IMMEDIATE; CREATE TABLE s{one}(a); DROP TABLE s{one}; COMMIT")
                else:
                    if kind == "abandon":
                        client.execute(f"BEGIN; {move}")
                    elif kind == "interrupt":
                        client.call("query_sql", db=0, sql="SELECT * FROM t x, t y", params=[])
                    return
