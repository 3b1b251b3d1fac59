"""Wherever a host survives a load on the C library, it survives on this one, and its node serves again afterwards.

`tools/scenarios tests/system/overload/test_limits.py -m soak -s` prints a line for each combination.
"""

import itertools
from contextlib import suppress

import pytest
from harness import Cluster, Failure, GoApp
from harness.crowd import NUMBERS, SORT, TABLE, Group, press

from overload.limited import with_limit

# glibc's most arenas on machines with 2 and 64 cores.
ARENAS = {2: "16", 64: "512"}
LIMITS = [
    *(("as", mib, cores) for mib in (512, 1024, 2048, 4096) for cores in ARENAS),
    *((kind, amount, 2) for kind, amount in [("data", 192), ("data", 512), ("tasks", 32), ("tasks", 100), ("nofile", 128)]),
]
CLIENTS = 32
# The database, the request and its text, by the limit's MiB. The last two need more memory than there is: from SQLite, and for pages.
LOADS = {
    "readers": lambda _: ("app", "query_sql", SORT),
    "writers": lambda _: ("db{}", "exec_sql", f"DELETE FROM w; {NUMBERS.format(5000)} INSERT INTO w SELECT randomblob(200) FROM n"),
    "huge reads": lambda mib: ("app", "query_sql", f"SELECT {', '.join(f'length(max(hex(zeroblob({mib * 400 + n} + i))))' for n in range(1500))} FROM t WHERE i = 1"),
    "huge writes": lambda _: ("db{}", "exec_sql", f"{NUMBERS.format(1 << 40)} INSERT INTO w SELECT zeroblob(100000) FROM n"),
}
# SQLITE_NOMEM and SQLITE_IOERR_NOMEM.
SHORTAGES = {7, 3082}


def survive(host, folder, limit, load, count, seconds):
    """Returns what became of the hosts, the load's group and the peaks of the leader."""
    kind, amount, cores = limit
    database, request, sql = LOADS[load](amount)
    folder.mkdir()
    with Cluster(host, folder=folder) as cluster:
        cluster.patience = 30
        variables = {"MALLOC_ARENA_MAX": ARENAS[cores]}
        try:
            nodes = [cluster.add(environment=variables, wrapper=with_limit(kind, amount)) for _ in range(count)]
            cluster.execute(TABLE)
            leader = cluster.leader()
            group = Group([leader.open(database.format(number)) for number in range(CLIENTS)], lambda _: sql, request)
            for client in group.clients:
                client.execute("CREATE TABLE IF NOT EXISTS w(a)")
        except Failure:
            return "does not start", None, None
        peaks = press(leader.pid, [group], 5 * seconds, answers=CLIENTS) if load.startswith("huge") else press(leader.pid, [group], seconds)
        for client in group.clients:
            client.close()
        outcome = "stays refused"
        with suppress(Failure):
            cluster.on_leader(lambda it: it.open("app").execute("INSERT INTO t VALUES(0, 0)"), retry=Failure)
            cluster.on_leader(lambda it: it.open("app").query("SELECT sum(i) FROM t"), retry=Failure)
            outcome = "recovers"
        return outcome if all(node.is_running() for node in nodes) else "dies", group, peaks


def describe(outcome, group, peaks):
    if not group:
        return outcome
    return f"{outcome}, {len(group.times)} answers, failures {dict(group.failures)}, {peaks.threads} threads, {peaks.mapped_mib} MiB mapped"


def name(value):
    return "-".join(map(str, value)) if isinstance(value, tuple) else None


@pytest.mark.full
@pytest.mark.parametrize(
    ("limit", "load"),
    [(("as", 512, 64), "readers"), (("as", 512, 2), "huge reads"), (("as", 1024, 64), "writers"), (("data", 192, 2), "huge writes")],
    ids=name,
)
def test_a_c_host_survives_and_only_statements_fail(c_host, folder, limit, load):
    outcome, group, _ = survive(c_host, folder / "ours", limit, load, count=1, seconds=3)
    assert outcome == "recovers" and set(group.failures) <= SHORTAGES
    assert group.failures or not load.startswith("huge")


COMBINATIONS = [
    (limit, load)
    for limit, load in itertools.product(LIMITS, LOADS)
    # Without a low limit on memory, these would take the machine's.
    if not load.startswith("huge") or (limit[0] in ("as", "data") and limit[1] <= 2048)
]


@pytest.mark.soak
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("language", ["c", "go"])
@pytest.mark.parametrize(("limit", "load"), COMBINATIONS, ids=name)
def test_a_host_survives_wherever_it_does_on_c(c_host, c_library, go_host, folder, size, limit, load, language, count):
    hosts = {"ours": c_host, "c": c_library} if language == "c" else {"ours": go_host, "c": GoApp("sid")}
    found = {side: survive(host, folder / side, limit, load, count, size("seconds", 3)) for side, host in hosts.items()}
    print(f"\n{name(limit)} {load} {language} {count} | {describe(*found['ours'])} | C: {describe(*found['c'])}")
    order = ["does not start", "dies", "stays refused", "recovers"]
    assert order.index(found["ours"][0]) >= order.index(found["c"][0]) or found["c"][0] == "dies"
