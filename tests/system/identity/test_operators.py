"""What operators do with dqlite-node: restore, recover, move, and look at the status."""

import http.client
import json
import re
import shlex
import shutil
import socket
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from harness import ROOT, Unavailable, free_address, retry, until
from harness.waiting import TIMEOUT
from identity.identities import FOREIGN, common_identity, identity


def start_as_typed(cluster, node, *options):
    """Without `--address`, unless the options have it."""
    node.launch([*cluster.program.command, "--data", node.directory, *options], cluster.program.environment)
    cluster.wait_until_ready(node)


def new_cluster(cluster, count=3):
    first = cluster.start(cluster.new(), "--new-cluster")
    nodes = [first, *(cluster.start(cluster.new(), "--join", first.address) for _ in range(count - 1))]
    cluster.wait_until_healthy(*nodes)
    return nodes


def count(status, role):
    return sum(member["role"] == role for member in status["members"])


def wait_for_status(cluster, node, holds):
    def attempt():
        status = cluster.status(node)
        if not holds(status):
            raise Unavailable(json.dumps(status))
        return status

    return retry(f"the status at {node.address}", attempt)


def documented(start, node, **addresses):
    """The arguments of the manual's command that begins with `start`, for this node. `_1_2` stands for 10.0.1.2:9001."""
    page = "".join((ROOT / f"docs/operating/{name}.md").read_text() for name in ("members", "restore")).replace("\\\n", "")
    lines = [line for line in map(str.strip, page.splitlines()) if line.startswith(f"dqlite-node {start}")]
    assert len(lines) == 1, f"one command '{start}' expected in the manual, found {lines}"
    line = re.sub(r"10\.0\.(\d)\.(\d):9001", lambda found: addresses[f"_{found[1]}_{found[2]}"], lines[0])
    return [word.replace("/var/lib/dqlite", str(node.directory)) for word in shlex.split(line, comments=True)[1:]]


def lose_two(cluster, upgraded):
    """Three stopped nodes with a row and a backup, after some elections."""
    first, *others = nodes = new_cluster(cluster)
    if upgraded:
        for node in nodes:
            node.kill()
            (node.directory / "cluster-id").unlink(missing_ok=True)
        serve_together(cluster, nodes)
        assert common_identity(nodes)[1] == "assigned", "an assigned identity expected"
    cluster.program.sql(first.address, "CREATE TABLE t(a); INSERT INTO t VALUES('old')")
    cluster.program.require("backup", "--servers", first.address, "--all", cluster.folder / "backup")
    for node in (*others, others[0]):
        until("a transfer", lambda node=node: cluster.program.outcome("transfer", "--servers", first.address, node.address)[0] == 0)
    for node in nodes:
        node.kill()
    return nodes


def serve_together(cluster, nodes):
    """A start waits some seconds for a leader, so a majority starts at once."""
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda node: start_as_typed(cluster, node), nodes))


def old_nodes_return(cluster, first, others):
    start_as_typed(cluster, first)
    cluster.program.sql(first.address, "INSERT INTO t VALUES('acknowledged')")
    serve_together(cluster, others)
    first.wait_for_line(FOREIGN)
    for node in others:
        node.wait_for_line("the leader of another cluster is ignored")
    status = wait_for_status(cluster, others[0], lambda status: status["leader"] in [node.address for node in others])
    assert status["code"] == 1 and any(first.address in problem for problem in status["problems"]), f"a problem expected: {status}"
    assert cluster.program.sql(first.address, "SELECT a FROM t") == ["old", "acknowledged"], "the new cluster has lost its row"
    assert cluster.status(first)["state"] == "healthy", "the new cluster is healthy"

    both = f"{first.address},{others[0].address}"
    # A command does not wait long for servers besides the leader.
    until("a refused statement", lambda: FOREIGN in cluster.program.outcome("sql", "--servers", both, "app", "SELECT 1")[1])
    until("a status with problems", lambda: cluster.status(first, others[0])["code"] != 0)
    cluster.program.refuse(FOREIGN, "--data", cluster.folder / "new", "--address", free_address(), "--join", both)
    for node in others:
        assert identity(node) != identity(first) and not (node.directory / "removed").exists(), "an old node has changed"

    # The manual's way to bring a machine back, while the other old node still runs.
    emptied = others[0]
    emptied.kill()
    shutil.rmtree(emptied.directory)
    # These nodes have no options to carry over.
    options = cluster.folder / "options.toml"
    options.touch()
    words = documented("--data /var/lib/dqlite --address 10.0.0.2", emptied, _0_1=first.address, _0_2=emptied.address)
    start_as_typed(cluster, emptied, *(str(options) if word == options.name else word for word in words[2:]))
    assert common_identity([first, emptied]) == identity(first), "the new identity expected"


def test_old_nodes_do_not_undo_a_restore(cluster, upgraded=False):
    first, *others = lose_two(cluster, upgraded)
    old_id = (first.directory / "server-info").read_text().split()[2]
    shutil.rmtree(first.directory)
    cluster.program.require("restore", "--new", first.directory, "--address", first.address, cluster.folder / "backup")
    assert old_id not in (first.directory / "info.yaml").read_text(), "a new node id expected"
    old_nodes_return(cluster, first, others)


def test_old_nodes_do_not_undo_a_recovery(cluster, upgraded=False):
    first, *others = lose_two(cluster, upgraded)
    cluster.program.require(*documented("recover", first))
    assert ", recovered\n" in cluster.program.outcome(*documented("check", first))[1], "check shows no new identity"
    old_nodes_return(cluster, first, others)


def test_old_nodes_of_an_upgraded_cluster_do_not_undo_a_recovery(cluster):
    test_old_nodes_do_not_undo_a_recovery(cluster, upgraded=True)


def test_a_node_with_data_joins_no_other_cluster(cluster):
    (one,), (other,) = new_cluster(cluster, 1), new_cluster(cluster, 1)
    common_identity([one])
    one.kill()
    cluster.program.refuse("move the directory away", "--data", one.directory, "--join", other.address)


def slow_proxy(address, target, is_held):
    """Forwards connections, each once `is_held` is false or after two seconds. Closing the result ends it."""

    def place(text):
        host, port = text.rsplit(":", 1)
        return host, int(port)

    def relay(source, sink):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def forward(near):
        end = time.monotonic() + 2
        while is_held() and time.monotonic() < end:
            time.sleep(0.02)
        with suppress(OSError), near, socket.create_connection(place(target)) as far:
            threading.Thread(target=relay, args=(near, far), daemon=True).start()
            relay(far, near)

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=forward, args=(listener.accept()[0],), daemon=True).start()

    listener = socket.create_server(place(address))
    threading.Thread(target=accept, daemon=True).start()
    return closing(listener)


def test_an_emptied_node_joins_although_its_old_leader_reaches_it_first(cluster):
    _, _, emptied = new_cluster(cluster)
    emptied.kill()
    shutil.rmtree(emptied.directory)
    new, bind = cluster.new(), free_address()

    def has_no_term():
        return (emptied.directory / "server-info").exists() and not any(emptied.directory.glob("metadata?"))

    with slow_proxy(new.address, bind, has_no_term):
        start_as_typed(cluster, new, "--address", new.address, "--bind", bind, "--new-cluster")
        wait_for_status(cluster, new, lambda status: status["leader"] == new.address)
        start_as_typed(cluster, emptied, "--address", emptied.address, "--join", new.address)
        wait_for_status(cluster, new, lambda status: count(status, "voter") == 2)
        assert common_identity([new, emptied]) == identity(new), "the new identity expected"


def test_the_status_is_down_as_soon_as_a_majority_is_unreachable(cluster):
    nodes = new_cluster(cluster)
    address = cluster.status(nodes[0])["leader"]
    (leader,) = [node for node in nodes if node.address == address]
    for node in nodes:
        if node is not leader:
            node.kill()
    code, text = cluster.program.outcome("status", "--servers", leader.address, "--timeout", "1")
    assert code == 2 and "down: " in text, f"down expected, found exit status {code}: {text}"


def test_an_only_member_moves(cluster):
    (node,) = new_cluster(cluster, 1)
    cluster.program.sql(node.address, "CREATE TABLE t(a); INSERT INTO t VALUES('kept')")
    for recovers in (False, True):
        node.kill()
        if recovers:
            cluster.program.require("recover", node.directory)
        node.address = free_address()
        start_as_typed(cluster, node, *documented("--data /var/lib/dqlite --address 10.0.1.1", node, _1_1=node.address)[2:])
        assert cluster.program.sql(node.address, "SELECT a FROM t") == ["kept"], "the row is lost"
    node.kill()
    start_as_typed(cluster, node)
    other = cluster.new()
    start_as_typed(cluster, other, "--address", other.address, "--join", node.address)
    assert {member["address"] for member in cluster.status(other)["members"]} == {node.address, other.address}, "the new address expected"
    node.kill()
    cluster.program.refuse("dqlite-node renumber", "--data", node.directory, "--address", free_address())


def test_a_stopped_cluster_is_renumbered(cluster):
    """Two nodes swap their addresses. One of them has missed a write, which it must not take from the others."""
    one, two, three = nodes = new_cluster(cluster)
    cluster.program.sql(one.address, "CREATE TABLE t(a)")
    before = common_identity(nodes)
    cluster.program.refuse("in use", "renumber", one.directory, f"{one.address}={free_address()}")
    three.kill()
    cluster.program.sql(one.address, "INSERT INTO t VALUES('kept')")
    one.kill()
    two.kill()
    cluster.program.refuse("two members would have the address", "renumber", one.directory, f"{one.address}={two.address}")
    cluster.program.refuse("no member has the address", "renumber", one.directory, f"{free_address()}={free_address()}")
    addresses = {}
    for number, (node, new) in enumerate(zip(nodes, (free_address(), three.address, two.address)), 1):
        addresses.update({f"_0_{number}": node.address, f"_1_{number}": new})
        node.address = new
    for node in nodes:
        cluster.program.require(*documented("renumber", node, **addresses))
    serve_together(cluster, nodes)
    assert cluster.program.sql(three.address, "SELECT a FROM t") == ["kept"], "the row is lost"
    status = wait_for_status(cluster, one, lambda status: status["state"] == "healthy" and count(status, "voter") == 3)
    assert {member["address"] for member in status["members"]} == {node.address for node in nodes}, f"new addresses expected: {status}"
    assert common_identity(nodes) == before, "it is the same cluster"
    one.kill()
    start_as_typed(cluster, one)
    assert not (one.directory / "moved-members").exists(), "the log has the addresses, so their file is obsolete"


def test_a_renumbering_spares_the_address_of_a_member_that_only_the_log_has(cluster):
    one = cluster.start(cluster.new(), "--new-cluster")
    cluster.wait_until_healthy(one)
    before_the_join = (one.directory / "node-store").read_bytes()
    two, three = (cluster.start(cluster.new(), "--join", one.address) for _ in range(2))
    cluster.wait_until_healthy(one, two, three)
    for node in one, two, three:
        node.kill()
    (one.directory / "node-store").write_bytes(before_the_join)
    cluster.program.refuse("two members would have the address", "renumber", one.directory, f"{one.address}={two.address}")
    spare = cluster.folder / "spare"
    subprocess.run(["cp", "-a", one.directory, spare], check=True)
    cluster.program.require("renumber", one.directory, f"{one.address}={two.address}", f"{two.address}={free_address()}")
    # A spare gets no entries, so its log can have a member that is gone.
    (spare / "node-store").write_bytes(before_the_join.replace(b"voter", b"spare"))
    cluster.program.require("renumber", spare, f"{one.address}={two.address}")


def test_a_node_of_go_dqlite_that_has_not_joined_is_told_so(cluster):
    node, seed = cluster.new(), free_address()
    node.directory.mkdir()
    (node.directory / "info.yaml").write_text(f"ID: 77\nAddress: {node.address}\nRole: 0\n")
    (node.directory / "cluster.yaml").write_text(f"- ID: 0\n  Address: {seed}\n  Role: 0\n")
    (node.directory / "join").touch()
    cluster.program.refuse(f"has not joined its cluster yet: let its program join first, or use an empty directory with --join {seed}", "--data", node.directory)


def readiness(address):
    """The status and the text of /readyz."""
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/readyz")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def test_a_restore_on_every_node_is_not_ready_until_one_cluster_has_most_peers(cluster, dist):
    with closing(sqlite3.connect(cluster.folder / "app.db")) as source:
        source.executescript("CREATE TABLE t(a); INSERT INTO t VALUES('restored')")
    first, second, third = nodes = [cluster.new() for _ in range(3)]
    peers, probes = ",".join(node.address for node in nodes), {node: free_address() for node in nodes}

    def serve(node):
        start_as_typed(cluster, node, "--address", node.address, "--peers", peers, "--pages", "write", "--metrics", probes[node])

    def wait_for(node, status, text=""):
        until(f"{status} from {node.directory}", lambda: (found := readiness(probes[node]))[0] == status and text in found[1])

    def program():
        code = f"import sqlite3; print(sqlite3.connect('dqlite://{peers}/app').execute('SELECT a FROM t').fetchall())"
        environment = {**cluster.program.environment, "LD_PRELOAD": str(dist / "libdqlitevfs.so")}
        done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return done.returncode, done.stdout + done.stderr

    for node in nodes:
        cluster.program.require("restore", "--new", node.directory, "--address", node.address, f"app={cluster.folder / 'app.db'}")
        serve(node)
    for node in nodes:
        wait_for(node, 503, FOREIGN)
        node.wait_for_line(f"{FOREIGN} than {node.address}")
    # A program does not wait long for servers besides the leader.
    until("a refused program", lambda: (found := program())[0] != 0 and FOREIGN in found[1])

    second.kill()
    third.kill()
    # Some rounds of questions find nobody.
    end = time.monotonic() + 2.5
    while time.monotonic() < end:
        assert readiness(probes[first])[0] == 503, "the last of several clusters is ready"
        time.sleep(0.1)
    shutil.rmtree(second.directory)
    serve(second)
    wait_for(second, 200)
    # One stray node leaves the others in service.
    serve(third)
    second.wait_for_line(f"--peers: {third.address}")
    wait_for(third, 503, FOREIGN)
    wait_for(first, 200)
    wait_for(second, 200)
    third.kill()
    assert program() == (0, "[('restored',)]\n"), "a server that is down must not keep a program out"
