"""A container without a disk, which restores its archive at each start. The store is as slow as can be: it holds requests back.

The archive has some short lives, and then one of several days, with a base for each day. Its last day is all that a restore needs.
"""

import itertools
import sqlite3
import time
from contextlib import closing

from harness import ROOT, Cluster, compile_shim, until
from harness.waiting import TIMEOUT

from comparison import probes
from comparison.bucket import LOCATION, Bucket
from comparison.embedding import Embedding
from comparison.life import USUAL, Count, Life

SERVED, ARCHIVED = "store requests until the first write is served", "store requests from then until it is archived"
HEALTH = "store requests that a health check waits for"
OPTIONS = ("--archive", LOCATION, "--archive-keep-for", "90d", "--restore-if-empty", "true")
DAY = 86400
# A node has this long to do without a request that is held. Once it has needed the first few, the others follow quickly.
PATIENCE = (2.0, 1.0, 1.0)
PACE = 0.02
# Below the four seconds after which a check may give up on the store. A check that does not wait takes a fifth of one.
SLOW_CHECK_SECONDS = 3


def live(run):
    with Bucket() as bucket, Embedding(run.build, run.folder) as host, Cluster(host, None, *OPTIONS, folder=run.folder) as cluster:
        containers = Containers(run, bucket, host, cluster)
        node, old_records = containers.make_history()
        containers.restart(node, old_records)
        containers.replace(old_records)


class Containers:
    def __init__(self, run, bucket, host, cluster):
        self._run, self._bucket, self._host, self._cluster = run, bucket, host, cluster
        self._stops = []

    def make_history(self):
        """Returns the last container, and its records from before the last day."""
        days, offset = self._run.load["days of history"], self._run.folder / "clock"
        clock = {"LD_PRELOAD": str(compile_shim(ROOT / "tests/system/archive/clock.c", self._run.folder)), "CLOCK_OFFSET": str(offset)}

        def start(days_ago):
            set_clock(offset, days_ago)
            return self._cluster.start(self._new(), "--archive-interval", "10ms", environment=clock)

        for _ in range(self._run.load["earlier lives"]):
            node = start(days)
            self._host[node].call("request", "app", "CREATE TABLE IF NOT EXISTS t(a)", "INSERT INTO t VALUES('earlier')")
            self._stop(node)
        earlier, node = self._records(), start(days)
        for days_ago in range(days, -1, -1):
            known, begun = self._records(), len(self._bucket.answered)
            set_clock(offset, days_ago)
            self._host[node].call("request", "app", "INSERT INTO t VALUES('daily')")
            if days_ago == days:
                self._wait_until_archived(node, "SELECT 1 FROM t WHERE a = 'daily'", begun)
            else:
                until("the day's commit and base", lambda known=known: len(self._records() - known) >= 2)
        self._stop(node)
        return node, known - earlier

    def restart(self, node, old_records):
        """The container starts again on its directory, and a load balancer checks it while the archive is audited."""
        self._bucket.hold(lambda request: request.key in old_records)
        self._cluster.start(node, "--archive-interval", "1s")
        self._host[node].call("wait_until_ready", TIMEOUT)
        self._wait_for_upkeep(node)
        # A busy machine may slow one check down.
        waits = all(self._check_is_slow(node) for _ in range(2))
        before = len(self._bucket.answered)
        self._bucket.hold(None)
        self._run.results["health after a restart"] = probes.settled(lambda: self._health(node), "healthy")
        # Later upkeep repeats some of these requests.
        self._run.results[HEALTH] = len(old_records.intersection(request.key for request in self._bucket.answered[before:])) if waits else 0
        self._stop(node)

    def replace(self, old_records):
        """A new container restores the archive, and writes once its upkeep has begun."""
        bucket, results, node, begun = self._bucket, self._run.results, self._new(), len(self._bucket.answered)
        # What follows the download counts only if the node waits for it.
        bucket.hold(lambda _: any(node.directory.glob("snapshot-*")))
        application = self._host[self._cluster.start(node, wait=False)]
        self._release_until(application.has_response)
        self._cluster.wait_until_ready(node)
        results[SERVED] = len(bucket.answered) - begun

        bucket.hold(lambda request: request.key in old_records)
        self._wait_for_upkeep(node)
        begun = len(bucket.answered)
        application.send("request", "app", "INSERT INTO t VALUES('new')")
        results[SERVED] += self._release_until(application.has_response)
        application.receive()
        results[ARCHIVED] = self._wait_until_archived(node, "SELECT 1 FROM t WHERE a = 'new'", begun) - begun

        bucket.hold(None)
        results["health after a restore"] = probes.settled(lambda: self._health(node), "healthy")
        results.update(probes.usage([node]))
        self._stop(node)
        results["stops"] = probes.distinct(self._stops)
        results["rows"] = str(len(self._restored(bucket.objects, "SELECT a FROM t")))

    def _new(self):
        return self._cluster.new(environment=self._bucket.variables)

    def _stop(self, node):
        self._stops.append(self._host.stop(node))

    def _records(self):
        return {key for key in list(self._bucket.objects) if "/log/" in key}

    def _health(self, node):
        return self._host[node].call("health")

    def _check_is_slow(self, node):
        return self._host[node].call("time_health") > SLOW_CHECK_SECONDS

    def _wait_for_upkeep(self, node):
        """Until the archiver asks for old history, or has found the archive healthy without it."""
        # A check may take seconds, so none is made while the request is likely to come.
        likely = time.monotonic() + 1
        until("the archive's upkeep", lambda: self._bucket.is_holding() or (time.monotonic() > likely and self._health(node) == "healthy"))

    def _release_until(self, is_done):
        """Lets one held request after the other go on. Returns how many that took."""
        released = 0
        for patience in itertools.chain(PATIENCE, itertools.repeat(PACE)):
            until("the node, or its next request", lambda: is_done() or self._bucket.is_holding())
            deadline = time.monotonic() + patience
            while time.monotonic() < deadline and not is_done():
                time.sleep(0.01)
            if is_done():
                break
            self._bucket.release_one()
            released += 1
        return released

    def _wait_until_archived(self, node, query, begun):
        """Returns how many requests the store had answered when a restore first gave a row for the query."""
        answered, checked, found = self._bucket.answered, begun, False

        def is_archived():
            nonlocal checked, found
            node.require_running()
            while not found and checked < len(answered):
                request, checked = answered[checked], checked + 1
                if request.verb == "PUT":
                    # The first write of a key is the one that stays.
                    found = bool(self._restored({it.key: it.body for it in reversed(answered[:checked]) if it.verb == "PUT"}, query))
            return found

        self._release_until(is_archived)
        return checked

    def _restored(self, objects, query):
        """The rows in the newest state of a store with these objects; none if it has no such state."""
        file, server = self._run.folder / "restored.db", self._run.build.server(self._run.folder)
        file.unlink(missing_ok=True)
        with Bucket(objects) as copy:
            server.environment.update(copy.variables)
            if server.run("export", "--from", LOCATION, "app", file).returncode:
                return []
        with closing(sqlite3.connect(file)) as db:
            return db.execute(query).fetchall()


def set_clock(link, days_ago):
    link.with_suffix(".new").symlink_to(str(-days_ago * DAY))
    link.with_suffix(".new").replace(link)


LIFE = Life(
    "container",
    live,
    usual={"earlier lives": 2, "days of history": 3},
    counts=(
        # A restore reads the header of each base.
        Count(SERVED, ("days of history",), margin=4),
        Count(ARCHIVED, margin=8),
        Count(HEALTH, margin=1),
        Count(probes.DESCRIPTORS, margin=4),
        Count(probes.THREADS, margin=6),
        Count(probes.MEMORY, repeats=False),
    ),
    quick_sizes=(USUAL, "days of history"),
)
