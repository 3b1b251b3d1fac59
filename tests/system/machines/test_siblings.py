"""Two members are recovered apart, and later together. Their logs then have different writes with the same index and term."""

import pytest
from harness import until
from harness.probes import dump
from machines.test_dropped_writes import BUDGET, STAND_BY, VOTER, exported_words, grow, recover
from machines.test_recoveries import wait_for, words_on, write

# With a page file, a start does not read the entries before the snapshots, and has no fingerprints of them.
LONG_TAIL = "snapshot=8,1000"
unread = pytest.mark.parametrize("environment", [{}, BUDGET], ids=["read", "unread"])


def two_voters(cluster, host, environment):
    nodes = grow(cluster, host, host, options=[LONG_TAIL], environment=environment)
    for number in range(12):
        cluster.execute(f"CREATE TABLE IF NOT EXISTS pages{number} AS SELECT randomblob(9000)")
    write(cluster, "old")
    wait_for("old", *nodes)
    cluster.kill(*nodes)
    return nodes


def write_many(cluster, word, *among):
    for number in range(40):
        write(cluster, f"{word}{number}", *among)


def age(cluster, node):
    """Puts all entries so far into segments that end before both snapshots."""
    for _ in range(2):
        node.kill()
        cluster.start(node)
        write_many(cluster, "later", node)
    node.kill()


@unread
def test_histories_that_were_recovered_apart_do_not_mix(cluster, c_host, environment):
    one, two = nodes = two_voters(cluster, c_host, environment)
    for node in nodes:
        recover(cluster, node, {node: VOTER})
        cluster.start(node)
    write_many(cluster, "one", one)
    for number in range(3):
        write(cluster, f"two{number}", two)
    two.kill()
    age(cluster, one)
    for node in nodes:
        recover(cluster, node, {one: VOTER, two: STAND_BY})
        cluster.start(node)
    write(cluster, "together", one)
    until("a verdict", lambda: "only copy" in two.output() or b"<together>" in dump(two, "app"))
    two.stop()
    assert exported_words(cluster, f"export --from {two.directory} --all") == {"old", "two0", "two1", "two2"}


@pytest.mark.full
@unread
@pytest.mark.parametrize("missed", [1, 2])
def test_a_member_of_a_recovered_history_follows_its_descendants(cluster, c_host, environment, missed):
    one, two = nodes = two_voters(cluster, c_host, environment)
    roles = {one: VOTER, two: STAND_BY}
    for node in nodes:
        recover(cluster, node, roles)
        cluster.start(node)
    write_many(cluster, "both", one)
    wait_for("both39", two)
    two.kill()
    for _ in range(missed):
        age(cluster, one)
        recover(cluster, one, roles)
        cluster.start(one)
        write(cluster, "alone", one)
    wait_for("alone", cluster.start(two))
    cluster.assign(two, "voter", [one])
    assert len(words_on(cluster, two)) == 82
