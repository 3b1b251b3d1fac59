"""What operators do with dqlite-node: restore, recover, move, and look at the status."""

import http.client
import shutil
import socket
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from harness import free_address, until
from harness.waiting import TIMEOUT
from scene import expect

FOREIGN = "another cluster"


def lose_two(scene, upgraded):
    """Three stopped nodes with a row and a backup, after some elections."""
    first, *others = machines = scene.found()
    if upgraded:
        for machine in machines:
            machine.kill()
            (machine.directory / "cluster-id").unlink(missing_ok=True)
        serve_together(scene, machines)
        expect(scene.common_cluster(machines)[1] == "assigned", "an assigned identity expected")
    scene.sql(first, "CREATE TABLE t(a); INSERT INTO t VALUES('old')")
    scene.succeed("backup", "--servers", first.address, "--all", scene.folder / "backup")
    for machine in (*others, others[0]):
        until("a transfer", lambda machine=machine: scene.tool("transfer", "--servers", first.address, machine.address)[0] == 0)
    for machine in machines:
        machine.kill()
    return machines


def serve_together(scene, machines):
    """A start waits some seconds for a leader, so a majority starts at once."""
    with ThreadPoolExecutor(len(machines)) as pool:
        list(pool.map(scene.serve, machines))


def old_nodes_return(scene, first, others):
    scene.serve(first)
    scene.sql(first, "INSERT INTO t VALUES('acknowledged')")
    serve_together(scene, others)
    first.wait_for_line(FOREIGN)
    for machine in others:
        machine.wait_for_line("the leader of another cluster is ignored")
    status = scene.wait_for_status(others[0], lambda status: status["leader"] in [machine.address for machine in others])
    expect(status["code"] == 1 and any(first.address in problem for problem in status["problems"]), f"a problem expected: {status}")
    expect(scene.sql(first, "SELECT a FROM t") == ["old", "acknowledged"], "the new cluster has lost its row")
    expect(scene.status(first)["state"] == "healthy", "the new cluster is healthy")

    both = f"{first.address},{others[0].address}"
    # A command does not wait long for servers besides the leader.
    until("a refused statement", lambda: FOREIGN in scene.tool("sql", "--servers", both, "app", "SELECT 1")[1])
    until("a status with problems", lambda: scene.status(first, others[0])["code"] != 0)
    scene.refuse(FOREIGN, "--data", scene.folder / "new", "--address", free_address(), "--join", both)
    for machine in others:
        expect(machine.cluster() != first.cluster() and not (machine.directory / "removed").exists(), "an old node has changed")

    # The manual's way to bring a machine back, while the other old node still runs.
    emptied = others[0]
    emptied.kill()
    shutil.rmtree(emptied.directory)
    scene.serve(emptied, *scene.documented("--data /var/lib/dqlite --address 10.0.0.2", emptied, _0_1=first.address, _0_2=emptied.address)[2:])
    expect(scene.common_cluster([first, emptied]) == first.cluster(), "the new identity expected")


def old_nodes_do_not_undo_a_restore(scene, upgraded=False):
    first, *others = lose_two(scene, upgraded)
    old_id = (first.directory / "server-info").read_text().split()[2]
    shutil.rmtree(first.directory)
    scene.succeed("restore", "--new", first.directory, "--address", first.address, scene.folder / "backup")
    expect(old_id not in (first.directory / "info.yaml").read_text(), "a new node id expected")
    old_nodes_return(scene, first, others)


def old_nodes_do_not_undo_a_recovery(scene, upgraded=False):
    first, *others = lose_two(scene, upgraded)
    scene.succeed(*scene.documented("recover", first))
    expect(", recovered\n" in scene.tool(*scene.documented("check", first))[1], "check shows no new identity")
    old_nodes_return(scene, first, others)


def old_nodes_of_an_upgraded_cluster_do_not_undo_a_recovery(scene):
    old_nodes_do_not_undo_a_recovery(scene, upgraded=True)


def a_node_with_data_joins_no_other_cluster(scene):
    (one,), (other,) = scene.found(1), scene.found(1)
    scene.common_cluster([one])
    one.kill()
    scene.refuse("move the directory away", "--data", one.directory, "--join", other.address)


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


def an_emptied_node_joins_although_its_old_leader_reaches_it_first(scene):
    _, _, emptied = scene.found()
    emptied.kill()
    shutil.rmtree(emptied.directory)
    new, bind = scene.machine(), free_address()

    def has_no_term():
        return (emptied.directory / "server-info").exists() and not any(emptied.directory.glob("metadata?"))

    with slow_proxy(new.address, bind, has_no_term):
        scene.serve(new, "--address", new.address, "--bind", bind, "--new-cluster")
        scene.wait_for_status(new, lambda status: status["leader"] == new.address)
        scene.serve(emptied, "--address", emptied.address, "--join", new.address)
        scene.wait_for_status(new, lambda status: scene.count(status, "voter") == 2)
        expect(scene.common_cluster([new, emptied]) == new.cluster(), "the new identity expected")


def the_status_is_down_as_soon_as_a_majority_is_unreachable(scene):
    machines = scene.found()
    address = scene.status(machines[0])["leader"]
    (leader,) = [machine for machine in machines if machine.address == address]
    for machine in machines:
        if machine is not leader:
            machine.kill()
    code, text = scene.tool("status", "--servers", leader.address, "--timeout", "1")
    expect(code == 2 and "down: " in text, f"down expected, found exit status {code}: {text}")


def an_only_member_moves(scene):
    (node,) = scene.found(1)
    scene.sql(node, "CREATE TABLE t(a); INSERT INTO t VALUES('kept')")
    for recovers in (False, True):
        node.kill()
        if recovers:
            scene.succeed("recover", node.directory)
        node.address = free_address()
        scene.serve(node, *scene.documented("--data /var/lib/dqlite --address 10.0.1.1", node, _1_1=node.address)[2:])
        expect(scene.sql(node, "SELECT a FROM t") == ["kept"], "the row is lost")
    node.kill()
    scene.serve(node)
    other = scene.machine()
    scene.serve(other, "--address", other.address, "--join", node.address)
    expect({member["address"] for member in scene.status(other)["members"]} == {node.address, other.address}, "the new address expected")
    node.kill()
    scene.refuse("dqlite-node renumber", "--data", node.directory, "--address", free_address())


def a_stopped_cluster_is_renumbered(scene):
    """Two nodes swap their addresses. One of them has missed a write, which it must not take from the others."""
    one, two, three = machines = scene.found()
    scene.sql(one, "CREATE TABLE t(a)")
    before = scene.common_cluster(machines)
    scene.refuse("in use", "renumber", one.directory, f"{one.address}={free_address()}")
    three.kill()
    scene.sql(one, "INSERT INTO t VALUES('kept')")
    one.kill()
    two.kill()
    scene.refuse("two members would have the address", "renumber", one.directory, f"{one.address}={two.address}")
    scene.refuse("no member has the address", "renumber", one.directory, f"{free_address()}={free_address()}")
    addresses = {}
    for number, (machine, new) in enumerate(zip(machines, (free_address(), three.address, two.address)), 1):
        addresses.update({f"_0_{number}": machine.address, f"_1_{number}": new})
        machine.address = new
    for machine in machines:
        scene.succeed(*scene.documented("renumber", machine, **addresses))
    serve_together(scene, machines)
    expect(scene.sql(three, "SELECT a FROM t") == ["kept"], "the row is lost")
    status = scene.wait_for_status(one, lambda status: status["state"] == "healthy" and scene.count(status, "voter") == 3)
    expect({member["address"] for member in status["members"]} == {machine.address for machine in machines}, f"new addresses expected: {status}")
    expect(scene.common_cluster(machines) == before, "it is the same cluster")
    one.kill()
    scene.serve(one)
    expect(not (one.directory / "moved-members").exists(), "the log has the addresses, so their file is obsolete")


def a_node_of_go_dqlite_that_has_not_joined_is_told_so(scene):
    node, seed = scene.machine(), free_address()
    node.directory.mkdir()
    (node.directory / "info.yaml").write_text(f"ID: 77\nAddress: {node.address}\nRole: 0\n")
    (node.directory / "cluster.yaml").write_text(f"- ID: 0\n  Address: {seed}\n  Role: 0\n")
    (node.directory / "join").touch()
    scene.refuse(f"has not joined its cluster yet: let its program join first, or use an empty directory with --join {seed}", "--data", node.directory)


def readiness(address):
    """The status and the text of /readyz."""
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/readyz")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def a_restore_on_every_node_is_not_ready_until_one_cluster_has_most_peers(scene):
    with closing(sqlite3.connect(scene.folder / "app.db")) as source:
        source.executescript("CREATE TABLE t(a); INSERT INTO t VALUES('restored')")
    first, second, third = machines = [scene.machine() for _ in range(3)]
    peers, probes = ",".join(machine.address for machine in machines), {machine: free_address() for machine in machines}

    def serve(machine):
        scene.serve(machine, "--address", machine.address, "--peers", peers, "--pages", "write", "--metrics", probes[machine])

    def wait_for(machine, status, text=""):
        until(f"{status} from {machine.directory}", lambda: (found := readiness(probes[machine]))[0] == status and text in found[1])

    def program():
        return scene.program(f"dqlite://{peers}/app", "SELECT a FROM t")

    for machine in machines:
        scene.succeed("restore", "--new", machine.directory, "--address", machine.address, f"app={scene.folder / 'app.db'}")
        serve(machine)
    for machine in machines:
        wait_for(machine, 503, FOREIGN)
        machine.wait_for_line(f"{FOREIGN} than {machine.address}")
    # A program does not wait long for servers besides the leader.
    until("a refused program", lambda: (found := program())[0] != 0 and FOREIGN in found[1])

    second.kill()
    third.kill()
    # Some rounds of questions find nobody.
    end = time.monotonic() + 2.5
    while time.monotonic() < end:
        expect(readiness(probes[first])[0] == 503, "the last of several clusters is ready")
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
    expect(program() == (0, "[('restored',)]\n"), "a server that is down must not keep a program out")


SCENARIOS = [
    a_restore_on_every_node_is_not_ready_until_one_cluster_has_most_peers,
    old_nodes_of_an_upgraded_cluster_do_not_undo_a_recovery,
    old_nodes_do_not_undo_a_restore,
    old_nodes_do_not_undo_a_recovery,
    a_stopped_cluster_is_renumbered,
    the_status_is_down_as_soon_as_a_majority_is_unreachable,
    an_only_member_moves,
    a_node_with_data_joins_no_other_cluster,
    an_emptied_node_joins_although_its_old_leader_reaches_it_first,
    a_node_of_go_dqlite_that_has_not_joined_is_told_so,
]
