"""Servers that are not who they should be. Everything acknowledged must stay, and the log must say what is wrong."""

import itertools
import time
from contextlib import ExitStack, closing, suppress

import pytest
from harness import Client, Cluster, Failure, free_address, until
from harness.membership import ROLES
from harness.probes import dump

pytestmark = pytest.mark.on_disk

LATENCY_MS = 40
ELECTION = 15 * LATENCY_MS / 1000


class Rows:
    """What a cluster has acknowledged."""

    def __init__(self, cluster):
        self._cluster, self._acknowledged = cluster, []

    def write(self, count):
        for _ in range(count):
            row = f"{self._cluster.folder.name}-{len(self._acknowledged)}."
            self._cluster.execute(f"CREATE TABLE IF NOT EXISTS rows(value TEXT PRIMARY KEY); REPLACE INTO rows VALUES('{row}')")
            self._acknowledged.append(row)

    def wait_for_last(self, node):
        until(f"the last row in {node.directory}", lambda: self._acknowledged[-1].encode() in dump(node, "app"))

    def check(self):
        assert {value for (value,) in self._cluster.query("SELECT value FROM rows")} == set(self._acknowledged)

    def check_every_majority(self):
        self.check()
        for node in self._cluster:
            node.kill()
            self.write(2)
            self.check()
            self.wait_for_last(self._cluster.start(node))


@pytest.fixture
def form(c_host, folder):
    """Returns a new cluster and its rows."""
    with ExitStack() as stack:

        def form(name, rows, nodes=3):
            cluster = stack.enter_context(Cluster(c_host, None, f"latency={LATENCY_MS}", "snapshot=64,64", folder=folder / name))
            cluster.folder.mkdir()
            for number in range(1, nodes + 1):
                cluster.add(folder / f"{name}{number}", environment={"LIBDQLITE_TRACE": "2"})
            written = Rows(cluster)
            written.write(rows)
            return cluster, written

        yield form


def add_as_node_4(cluster, stranger):
    """Asks once, whatever the response."""
    leader = cluster.leader()
    for request, seconds, fields in (("add", 10, {"address": stranger.address}), ("assign", 3, {"role": ROLES.index("voter")})):
        with suppress(Failure), closing(Client(leader.address, seconds)) as client:
            client.call(request, id=4, **fields)


@pytest.mark.shipped
def test_a_follower_of_another_cluster_is_added(form):
    """Both have nodes 1 to 3, so the stranger's responses could count as a member's."""
    (a, a_rows), (b, b_rows) = form("a", 8), form("b", 3)
    stranger = b.followers()[-1]
    add_as_node_4(a, stranger)
    a_rows.write(5)
    b_rows.write(5)
    stranger.wait_for_line("two servers claim node ID")
    # The promotion of a server that does not respond ends with the leadership.
    a.transfer(a.followers()[0])
    a.on_leader(lambda leader: leader.call("remove", id=4), retry=Failure)
    a_rows.check_every_majority()
    b_rows.check_every_majority()


@pytest.mark.shipped
def test_a_node_that_made_a_cluster_of_its_own_is_added(form):
    (a, a_rows), (b, b_rows) = form("a", 8), form("b", 3, nodes=1)
    add_as_node_4(a, b[1])
    a_rows.write(5)
    b_rows.write(5)
    if a.leader() is a[1]:
        b[1].wait_for_line("neither 0 nor this server's own")
    a_rows.check()
    b_rows.check()


SHIPPED_RETURNS = [("member", "whole", "as_4"), ("member", "empty", "as_3"), ("member", "whole", "elsewhere"), ("removed", "whole", "as_3")]
RETURNS = [
    pytest.param(*case, marks=pytest.mark.shipped if case in SHIPPED_RETURNS else pytest.mark.soak)
    for case in itertools.product(("member", "removed"), ("whole", "empty"), ("as_3", "elsewhere", "as_4"))
]


@pytest.mark.parametrize(("membership", "directory", "how"), RETURNS)
def test_node_3_comes_back(form, membership, directory, how):
    cluster, rows = form("a", 3)
    node = cluster[3]
    cluster.transfer(1)
    node.kill()
    if membership == "removed":
        cluster.remove(node)
    rows.write(40)
    if directory == "empty":
        cluster.empty(node)
    if how == "elsewhere":
        node.address = free_address()
    node.id = 4 if how == "as_4" else 3
    cluster.start(node)
    rows.write(5)
    # Long enough for it to do harm.
    time.sleep(3 * ELECTION)
    rows.write(5)
    if membership == "member" and how != "as_3":
        if directory == "whole":
            node.wait_for_line("have node 3, and node 4 is no member" if how == "as_4" else "but the members in this directory have it at")
        new_id, node.id = node.id, 3
        cluster.remove(node)
        node.id = new_id
    if membership == "removed" or how != "as_3":
        cluster.assign(node, "voter")
    rows.wait_for_last(node)
    rows.check_every_majority()


@pytest.mark.shipped
def test_the_directory_of_2_is_started_as_3(form):
    cluster, rows = form("a", 5)
    node = cluster[2]
    node.kill()
    node.id = 3
    cluster.start(node)
    # Long enough for it to do harm.
    for _ in range(5):
        rows.write(2)
        time.sleep(ELECTION / 2)
    node.wait_for_line("have node 2, and node 3 is at")
    node.kill()
    node.id = 2
    cluster.start(node)
    rows.write(2)
    rows.wait_for_last(node)
    rows.check_every_majority()


@pytest.mark.shipped
def test_the_directory_of_1_is_copied_to_3(form):
    cluster, rows = form("a", 5)
    cluster.kill(3, 1)
    cluster.roll_back(3, cluster.image(1))
    for number in (1, 3):
        cluster.start(number)
        rows.write(5)
    rows.wait_for_last(cluster[3])
    rows.check_every_majority()


@pytest.mark.shipped
def test_an_address_is_in_use(form):
    """The C library waits there for ever."""
    cluster, rows = form("a", 3)
    node = cluster[3]
    node.kill()

    def sizes():
        """The portable platform layer keeps a PID in the lock file, which is no data."""
        return {path.name: None if path.name == "dqlite-lock" else path.stat().st_size for path in node.directory.iterdir()}

    before, own = sizes(), node.address
    node.address = cluster[1].address
    with pytest.raises(Failure, match="exited with 1"):
        cluster.start(node)
    assert any("ddress already in use" in line for line in node.output().splitlines() if not line.startswith("FAILED"))
    assert sizes() == before
    node.address = own
    cluster.start(node)
    rows.write(3)
    rows.wait_for_last(node)
    rows.check_every_majority()
