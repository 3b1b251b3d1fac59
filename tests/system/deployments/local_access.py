"""Commands with `--data`: what they reach, and what they say when they cannot."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from deployment import Deployment, expect, expect_failure
from harness import ROOT, Library, Node, NodeProgram, Process, free_address, make_voter, on_leader, skip, until

FILE = "dqlite-access"


def tunnelled(bind: str) -> str:
    return "member/" + bind.rpartition(":")[2]


def start_host(site: Deployment, node_id: int = 1, bind: str = "", address: str = "", **variables: str) -> Node:
    """Starts `tunnel_host.py` in the folder that is named after the ID."""
    bind, data = bind or free_address(), site.folder / str(node_id)
    data.mkdir(exist_ok=True)
    script, library = Path(__file__).with_name("tunnel_host.py"), site.dist / "libdqlite.so.0"
    words = [sys.executable, script, library, node_id, address or tunnelled(bind), bind, data]
    return Node([str(word) for word in words], {**site.program.environment, **variables}, data, bind)


def sql(site: Deployment, data: Path, text: str = "SELECT 1") -> list[str]:
    """The text must be safe to repeat, since the leader may change."""
    return until(text, lambda: site.program.attempt("sql", "--data", data, "--format", "csv", "app", text)).splitlines()[1:]


def expect_refusal(program: NodeProgram, data: Path, reason: str) -> None:
    expect_failure(program.run("sql", "--data", data, "app", "SELECT 1"), reason)


def archiver_of_the_unit(data: Path, store: Path) -> list[str]:
    unit = (ROOT / "crates/dqlite-node/systemd/dqlite-archive@.service").read_text()
    values = {"${DATA}": str(data), "${TO}": str(store), "$OPTIONS": "--keep-for=30d"}
    return [values.get(word, word) for word in re.findall(r"^ExecStart=\S+ (.*)", unit, re.MULTILINE)[0].split()]


def local_access_outlasts_the_leader_and_the_host(site: Deployment) -> None:
    data, store, copy = site.folder / "2", site.folder / "store", site.folder / "copy.db"
    with ExitStack() as stack:

        def run(command: str, *words: str | Path) -> str:
            return until(command, lambda: site.program.attempt(command, "--data", data, *words))

        def launch(*words: str | Path) -> Process:
            return stack.enter_context(Process([*site.program.command, *words], site.program.environment, site.folder / f"{words[0]}.log"))

        def write(value: str) -> None:
            sql(site, data, f"REPLACE INTO t VALUES('{value}')")
            feed.wait_for(value)

        nodes: dict[int, Node] = {}
        for node_id in (1, 2, 3):
            nodes[node_id] = stack.enter_context(start_host(site, node_id))
            make_voter(node_id, tunnelled(nodes[node_id].address), nodes)
        sql(site, data, "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)")
        expect(len(json.loads(run("status", "--json"))["members"]), 3, "the members")
        run("backup", "app", copy)
        run("load", "--replace", "other", copy)
        archiver = launch(*archiver_of_the_unit(data, store))
        feed = launch("changes", "--data", data, "--state", site.folder / "state", "--initial", "app")
        write("first-row")
        nodes[1].kill()
        write("after-the-failover")
        run("remove", tunnelled(nodes[1].address))
        run("transfer", tunnelled(nodes[2].address))
        for node_id in (2, 3):
            nodes[node_id].kill()
        for node_id in (2, 3):
            stack.enter_context(start_host(site, node_id, nodes[node_id].address))
        write("after-the-restart")
        run("verify", "--from", store)
        archiver.stop()


def local_access_reaches_a_single_node_without_an_address(site: Deployment) -> None:
    other_cluster = NodeProgram(site.program.command, {**site.program.environment, "DQLITE_SERVERS": free_address(), "DQLITE_CERT": "none"})
    with start_host(site, bind=f"@dqlite-test-{os.urandom(8).hex()}", address="1") as node:
        expect(json.loads(other_cluster.require("status", "--json", "--data", site.folder / "1"))["leader"], "1", "the leader")
        expect("DIAL" in node.output(), False, "a call of the connect function")


def local_access_works_on_spares(site: Deployment) -> None:
    data = site.folder / "2"
    with start_host(site, 1) as first, start_host(site, 2) as spare, start_host(site, 3) as newest:
        first.call("add", id=2, address=tunnelled(spare.address))
        expect_refusal(site.program, data, "run the command on a voter or a stand-by")
        (data / "cluster.yaml").write_text(f"- Address: '{tunnelled(first.address)}'\n  ID: 1\n  Role: 0\n")
        expect(sql(site, data), ["1"], "with go-dqlite's list")
        nodes = {1: first, 3: newest}
        make_voter(3, tunnelled(newest.address), nodes)
        on_leader(nodes, lambda leader: leader is newest or not leader.call("transfer", id=3))
        expect(sql(site, data), ["1"], "with a leader that the list lacks")


def local_access_needs_no_certificate(site: Deployment) -> None:
    first, second, certificates = free_address(), free_address(), site.folder / "certificates"
    site.program.require("certificate", "--dir", certificates, "127.0.0.1")
    options = [f"--cert={certificates}/1.crt", f"--key={certificates}/1.key", f"--ca={certificates}/ca.crt", "--voters=1", "--standbys=0"]
    with (
        site.program.serve(site.folder / "voter", first, "--address", first, "--new-cluster", *options),
        site.program.serve(site.folder / "spare", second, "--address", second, "--join", first, *options),
    ):
        for name in ("voter", "spare"):
            expect(sql(site, site.folder / name, "SELECT hex(zeroblob(500000))") == ["0" * 1_000_000], True, f"a large row on the {name}")


def local_access_explains_wrong_directories(site: Deployment) -> None:
    data, copy, bind = site.folder / "1", site.folder / "1.bak", free_address()
    expect_refusal(site.program, data, "No such file or directory")
    expect_refusal(site.program, site.folder, "name the one with the file metadata1")
    with start_host(site, bind=bind):
        copy.mkdir()
        os.link(data / FILE, copy / FILE)
        expect_refusal(site.program, copy, "is a copy of a running node's directory: name the original")
        expect_refusal(site.program, site.folder, f"use --data {data}\n")
        (site.folder / "link").symlink_to(data)
        expect(sql(site, site.folder / "link"), ["1"], "through a link")
        for option in ("--servers", "--config", "--cert", "--from"):
            refusal = site.program.run("changes", "--data", data, option, bind, "--state", site.folder / "state", "app").stderr
            expect("cannot be used with" in refusal, True, refusal)
    expect(site.program.run("status", "--data", data).returncode, 2, "the status of a killed node")
    for contents in ((data / FILE).read_bytes(), b"", b"\xff" * 100):
        (data / FILE).write_bytes(contents)
        expect_refusal(site.program, data, f"no running node found in {data}: start it")
    (data / FILE).unlink()
    os.mkfifo(data / FILE)
    expect_refusal(site.program, data, "a regular file")
    with start_host(site, bind=bind, LIBDQLITE_LOCAL_ACCESS="0") as node:
        expect((data / FILE).exists(), False, "the file although access is off")
        expect_refusal(site.program, data, f"process {node.pid} uses {data}, but offers no local access.")


def local_access_leaves_a_file_that_c_ignores(site: Deployment) -> None:
    address = free_address()
    with start_host(site, bind=address, address=address) as node:
        node.open("app").execute("CREATE TABLE t AS SELECT 7")
    for suite in ("sid", "trixie", "bookworm"):
        if subprocess.run([ROOT / "tools/fetch-c-library", suite], capture_output=True, check=False).returncode:
            skip(f"local access with {suite}", "its packages cannot be fetched")
            continue
        data = shutil.copytree(site.folder / "1", site.folder / suite)
        with Library(suite, site.folder).start(data, address):
            expect((site.sql(address, "SELECT * FROM t"), (data / FILE).exists()), (["7"], True), f"{suite}: the row and the file")
            expect_refusal(site.program, data, "the C library")


def local_access_and_recover_notice_a_node_without_a_lock(site: Deployment) -> None:
    if subprocess.run([ROOT / "tools/fetch-c-library", "bookworm"], capture_output=True, check=False).returncode:
        skip("local access with bookworm", "its packages cannot be fetched")
        return
    data = site.folder / "data"
    with Library("bookworm", site.folder).start(data, free_address()) as node:
        node.open("app").execute("CREATE TABLE t(a)")
        expect_failure(site.program.run("recover", data), f"in use by process {node.pid}: stop it first")
        expect_failure(site.program.run("renumber", data, f"{node.address}={free_address()}"), f"in use by process {node.pid}")
        expect_refusal(site.program, data, f"process {node.pid} uses {data}, but offers no local access.")
        site.program.require("recover", shutil.copytree(data, site.folder / "copy", ignore=shutil.ignore_patterns("open-[2-9]")))
    # A reader, such as a backup program, is no obstacle.
    with (data / "open-1").open("rb"):
        site.program.require("recover", data)


def local_access_is_optional_for_a_start(site: Deployment) -> None:
    if not shutil.which("strace"):
        skip("a start without local access", "strace not found")
        return
    library, data, address = Library(str(site.dist), site.folder), site.folder / "data", free_address()
    for what, fault in (
        ("socket", ["--trace=listen", "--inject=listen:error=EPERM:when=2"]),
        ("file", ["--trace=pwrite64", "--inject=pwrite64:error=ENOSPC", f"--trace-path={data / FILE}"]),
    ):
        strace = ["strace", "--daemonize", "-o", str(site.folder / "calls"), *fault]
        with library.start(data, address, wrapper=strace, environment={"LIBDQLITE_TRACE": "3"}) as node:
            node.wait_for(f"no local access for commands with --data: its {what} cannot be created")
            node.open("app").execute(f"CREATE TABLE {what}(a)")
            expect((data / FILE).exists(), False, "a useless file")
            expect_refusal(site.program, data, "its log has the reason")
            node.stop()


SCENARIOS = [
    local_access_outlasts_the_leader_and_the_host,
    local_access_reaches_a_single_node_without_an_address,
    local_access_works_on_spares,
    local_access_needs_no_certificate,
    local_access_explains_wrong_directories,
    local_access_leaves_a_file_that_c_ignores,
    local_access_and_recover_notice_a_node_without_a_lock,
    local_access_is_optional_for_a_start,
]
