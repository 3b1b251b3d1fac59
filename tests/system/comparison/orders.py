"""Four workers of one node write with `provisional`. Each transaction looks up rows that nobody changes, and adds an order."""

from harness import Cluster
from harness.waiting import TIMEOUT

from comparison.embedding import Embedding
from comparison.life import Count, Life, Run

WORKERS, ITEMS, ORDERS = 4, 1000, 50
# Turns begin only after two workers have collided, and have a cache of their own. So the warm-up must last long enough for
# a collision, and then for reading nearly every page.
WARM_UP_ORDERS, WARM_UP_LOOK_UPS = 1000, 50
REQUESTS, REQUESTS_FOR_ONE = "page requests per 10 transactions", "page requests per 10 transactions with one look-up"
SCHEMA = (
    "CREATE TABLE orders(total)",
    f"CREATE TABLE items AS WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT {ITEMS}) SELECT 1 AS price, zeroblob(900) FROM s",
)


def live(run: Run) -> None:
    with Embedding(run.build, run.folder) as host, Cluster(host, None, folder=run.folder) as cluster:
        node = cluster.new()
        cluster.start(node)
        host[node].call("wait_until_ready", TIMEOUT)
        host[node].call("request", "shop", *SCHEMA)
        workers = [host.fork(node)[0] for _ in range(WORKERS)]

        def requests(orders: int, look_ups: int) -> int:
            for worker in workers:
                worker.send("order", orders, look_ups, ITEMS)
            return round(10 * sum(worker.receive() for worker in workers) / (WORKERS * orders))

        for worker in workers:
            worker.call("open_provisional", "shop")
        requests(WARM_UP_ORDERS, WARM_UP_LOOK_UPS)
        run.results[REQUESTS_FOR_ONE] = requests(ORDERS, 1)
        run.results[REQUESTS] = requests(ORDERS, run.load["look-ups"])
        run.results["orders and their total"] = str(host[node].call("request", "shop", "SELECT count(*), sum(total) FROM orders")[0])
        for worker in workers:
            worker.close()
        run.results["stop"] = host.stop(node)


# A busy machine leaves more of the warm-up to the workers' own sessions.
COUNTS = (Count(REQUESTS_FOR_ONE, margin=5, repeats=False), Count(REQUESTS, margin=20, repeats=False))
LIFE = Life("orders", live, {"look-ups": 5}, COUNTS, quick_sizes=())
