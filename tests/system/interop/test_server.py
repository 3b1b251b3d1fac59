"""dqlite-node in one cluster with Debian's `dqlite-demo` on the C library, seen through Debian's shell."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from harness import until
from interop.demos import Programs, request

pytestmark = pytest.mark.soak

# The server promises three voters this many seconds after the third node came.
ROLES_WITHIN = 10


@pytest.fixture(params=["plain", "one_pair", "a_pair_each"])
def tls(request, server, folder):
    """Takes a node's number, and returns its options."""
    if request.param == "plain":
        return lambda _: []
    if request.param == "a_pair_each":
        server.require("certificate", "--dir", "certs", "127.0.0.1", "127.0.0.2", "127.0.0.3")
        return lambda number: ["--cert", f"{folder}/certs/{number}.crt", "--key", f"{folder}/certs/{number}.key"]
    # As in go-dqlite's documentation.
    command = "openssl req -x509 -newkey rsa:2048 -sha256 -nodes -days 3650 -subj /CN=dqlite-app -addext subjectAltName=DNS:dqlite-app,IP:127.0.0.1"
    subprocess.run([*command.split(), "-out", "cluster.crt", "-keyout", "cluster.key"], cwd=folder, check=True)
    return lambda _: ["--cert", f"{folder}/cluster.crt", "--key", f"{folder}/cluster.key"]


@pytest.fixture
def nodes(cluster, tls):
    return [cluster.new(*tls(number)) for number in (1, 2, 3)]


@pytest.fixture
def sid(debian):
    debian("sid")
    return Programs("sid")


@pytest.fixture
def shell(sid, nodes, tls):
    return lambda command: sid.shell(nodes[:1], command, *tls(1))


def put(node, key):
    until("a write of the demo", lambda: request(node, "PUT", key, "by the demo") == "done")


def wait_for_three_voters(shell):
    until("three voters", lambda: shell(".cluster").count("|voter") == 3, ROLES_WITHIN)


def test_the_demo_joins_the_server(cluster, sid, shell):
    first = cluster.start(1, "--new-cluster")
    put(cluster.start(2, "--join", first.address, host=sid), "first")
    cluster.start(3, "--join", first.address)
    wait_for_three_voters(shell)
    assert "by the demo" in shell("SELECT value FROM model")
    first.stop()
    put(cluster[2], "second")


def test_the_server_joins_the_demo(cluster, sid, shell):
    put(cluster.start(1, host=sid), "first")
    for number in (2, 3):
        cluster.start(number, "--join", cluster[number - 1].address)
    wait_for_three_voters(shell)


def test_the_server_takes_over_the_demos_directory(cluster, server, sid, shell, tls):
    demo = cluster.start(1, host=sid)
    put(demo, "first")
    demo.stop()
    with server.serve(demo.directory, demo.address, *tls(1)):
        assert "by the demo" in shell("SELECT value FROM model")


def test_the_demo_serves_what_the_server_restored(cluster, server, sid, shell, folder):
    with closing(sqlite3.connect(folder / "demo.db")) as database:
        database.executescript("CREATE TABLE model (key TEXT, value TEXT, UNIQUE(key)); INSERT INTO model VALUES ('restored', 'from a file')")
    server.require("restore", "--new", cluster[1].directory, "--address", cluster[1].address, "demo=demo.db")
    put(cluster.start(1, host=sid), "first")
    assert "from a file" in shell("SELECT value FROM model")
    for number in (2, 3):
        cluster.start(number, "--join", cluster[1].address)
    wait_for_three_voters(shell)
