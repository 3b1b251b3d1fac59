"""Commands with `--data`: what they reach, and what they say when they cannot."""

import json
import os
import re
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest
from deployments.tunnels import FILE, expect_refusal, sql, start_host, tunnelled
from harness import ROOT, Library, Node, NodeProgram, Process, free_address, make_voter, on_leader, require, retry


def archiver_of_the_unit(data: Path, store: Path) -> list[str]:
    unit = (ROOT / "crates/dqlite-node/systemd/dqlite-archive@.service").read_text()
    values = {"${DATA}": str(data), "${TO}": str(store), "$OPTIONS": "--keep-for=30d"}
    return [values.get(word, word) for word in re.findall(r"^ExecStart=\S+ (.*)", unit, re.MULTILINE)[0].split()]


def test_local_access_outlasts_the_leader_and_the_host(cluster) -> None:
    data, store, copy = cluster.folder / "2", cluster.folder / "store", cluster.folder / "copy.db"
    with ExitStack() as stack:

        def run(command: str, *words: str | Path) -> str:
            return retry(command, lambda: cluster.program.attempt(command, "--data", data, *words))

        def launch(*words: str | Path) -> Process:
            return stack.enter_context(Process([*cluster.program.command, *words], cluster.program.environment, cluster.folder / f"{words[0]}.log"))

        def write(value: str) -> None:
            sql(cluster, data, f"REPLACE INTO t VALUES('{value}')")
            feed.wait_for(value)

        nodes: dict[int, Node] = {}
        for node_id in (1, 2, 3):
            nodes[node_id] = stack.enter_context(start_host(cluster, node_id))
            make_voter(node_id, tunnelled(nodes[node_id].address), nodes)
        sql(cluster, data, "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)")
        assert len(json.loads(run("status", "--json"))["members"]) == 3, "the members"
        run("backup", "app", copy)
        run("load", "--replace", "other", copy)
        archiver = launch(*archiver_of_the_unit(data, store))
        feed = launch("changes", "--data", data, "--state", cluster.folder / "state", "--initial", "app")
        write("first-row")
        nodes[1].kill()
        write("after-the-failover")
        run("remove", tunnelled(nodes[1].address))
        run("transfer", tunnelled(nodes[2].address))
        for node_id in (2, 3):
            nodes[node_id].kill()
        for node_id in (2, 3):
            stack.enter_context(start_host(cluster, node_id, nodes[node_id].address))
        write("after-the-restart")
        run("verify", "--from", store)
        archiver.stop()


def test_local_access_reaches_a_single_node_without_an_address(cluster) -> None:
    other_cluster = NodeProgram(cluster.program.command, {**cluster.program.environment, "DQLITE_SERVERS": free_address(), "DQLITE_CERT": "none"})
    with start_host(cluster, bind=f"@dqlite-test-{os.urandom(8).hex()}", address="1") as node:
        assert json.loads(other_cluster.require("status", "--json", "--data", cluster.folder / "1"))["leader"] == "1", "the leader"
        assert "DIAL" not in node.output(), "a call of the connect function"


def test_local_access_works_on_spares(cluster) -> None:
    data = cluster.folder / "2"
    with start_host(cluster, 1) as first, start_host(cluster, 2) as spare, start_host(cluster, 3) as newest:
        first.call("add", id=2, address=tunnelled(spare.address))
        expect_refusal(cluster.program, data, "run the command on a voter or a stand-by")
        (data / "cluster.yaml").write_text(f"- Address: '{tunnelled(first.address)}'\n  ID: 1\n  Role: 0\n")
        assert sql(cluster, data) == ["1"], "with go-dqlite's list"
        nodes = {1: first, 3: newest}
        make_voter(3, tunnelled(newest.address), nodes)
        on_leader(nodes, lambda leader: leader is newest or not leader.call("transfer", id=3))
        assert sql(cluster, data) == ["1"], "with a leader that the list lacks"


def test_local_access_needs_no_certificate(cluster) -> None:
    first, second, certificates = free_address(), free_address(), cluster.folder / "certificates"
    cluster.program.require("certificate", "--dir", certificates, "127.0.0.1")
    options = [f"--cert={certificates}/1.crt", f"--key={certificates}/1.key", f"--ca={certificates}/ca.crt", "--voters=1", "--standbys=0"]
    with (
        cluster.program.serve(cluster.folder / "voter", first, "--address", first, "--new-cluster", *options),
        cluster.program.serve(cluster.folder / "spare", second, "--address", second, "--join", first, *options),
    ):
        for name in ("voter", "spare"):
            assert sql(cluster, cluster.folder / name, "SELECT hex(zeroblob(500000))") == ["0" * 1_000_000], f"a large row on the {name}"


def test_local_access_explains_wrong_directories(cluster) -> None:
    data, copy, bind = cluster.folder / "1", cluster.folder / "1.bak", free_address()
    expect_refusal(cluster.program, data, "No such file or directory")
    expect_refusal(cluster.program, cluster.folder, "name the one with the file metadata1")
    with start_host(cluster, bind=bind):
        copy.mkdir()
        os.link(data / FILE, copy / FILE)
        expect_refusal(cluster.program, copy, "is a copy of a running node's directory: name the original")
        expect_refusal(cluster.program, cluster.folder, f"use --data {data}\n")
        (cluster.folder / "link").symlink_to(data)
        assert sql(cluster, cluster.folder / "link") == ["1"], "through a link"
        for option in ("--servers", "--config", "--cert", "--from"):
            refusal = cluster.program.run("changes", "--data", data, option, bind, "--state", cluster.folder / "state", "app").stderr
            assert "cannot be used with" in refusal, refusal
    assert cluster.program.run("status", "--data", data).returncode == 2, "the status of a killed node"
    for contents in ((data / FILE).read_bytes(), b"", b"\xff" * 100):
        (data / FILE).write_bytes(contents)
        expect_refusal(cluster.program, data, f"no running node found in {data}: start it")
    (data / FILE).unlink()
    os.mkfifo(data / FILE)
    expect_refusal(cluster.program, data, "a regular file")
    with start_host(cluster, bind=bind, LIBDQLITE_LOCAL_ACCESS="0") as node:
        assert not (data / FILE).exists(), "the file although access is off"
        expect_refusal(cluster.program, data, f"process {node.pid} uses {data}, but offers no local access.")


@pytest.mark.parametrize("suite", [pytest.param("sid", marks=pytest.mark.full), "trixie", "bookworm"])
def test_local_access_leaves_a_file_that_c_ignores(cluster, debian, suite) -> None:
    address = free_address()
    with start_host(cluster, bind=address, address=address) as node:
        node.open("app").execute("CREATE TABLE t AS SELECT 7")
    debian(suite)
    data = shutil.copytree(cluster.folder / "1", cluster.folder / suite)
    cluster.serve(data, address, host=Library(suite, cluster.folder))
    assert (cluster.program.sql(address, "SELECT * FROM t"), (data / FILE).exists()) == (["7"], True), "the row and the file"
    expect_refusal(cluster.program, data, "the C library")


def test_local_access_and_recover_notice_a_node_without_a_lock(cluster, debian) -> None:
    debian("bookworm")
    data = cluster.folder / "data"
    with Library("bookworm", cluster.folder).start(data, free_address()) as node:
        node.open("app").execute("CREATE TABLE t(a)")
        cluster.program.refuse(f"in use by process {node.pid}: stop it first", "recover", data)
        cluster.program.refuse(f"in use by process {node.pid}", "renumber", data, f"{node.address}={free_address()}")
        expect_refusal(cluster.program, data, f"process {node.pid} uses {data}, but offers no local access.")
        cluster.program.require("recover", shutil.copytree(data, cluster.folder / "copy", ignore=shutil.ignore_patterns("open-[2-9]")))
    # A reader, such as a backup program, is no obstacle.
    with (data / "open-1").open("rb"):
        cluster.program.require("recover", data)


def test_local_access_is_optional_for_a_start(cluster, c_host) -> None:
    require("strace")
    data, address = cluster.folder / "data", free_address()
    for what, fault in (
        ("socket", ["--trace=listen", "--inject=listen:error=EPERM:when=2"]),
        ("file", ["--trace=pwrite64", "--inject=pwrite64:error=ENOSPC", f"--trace-path={data / FILE}"]),
    ):
        strace = ["strace", "--daemonize", "-o", str(cluster.folder / "calls"), *fault]
        with c_host.start(data, address, wrapper=strace, environment={"LIBDQLITE_TRACE": "3"}) as node:
            node.wait_for(f"no local access for commands with --data: its {what} cannot be created")
            node.open("app").execute(f"CREATE TABLE {what}(a)")
            assert not (data / FILE).exists(), "a useless file"
            expect_refusal(cluster.program, data, "its log has the reason")
            node.stop()
