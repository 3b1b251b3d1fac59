"""What a node tells its operator and its service manager."""

import itertools
import re
import socket

import pytest
from deployments.tunnels import FILE
from harness import ROOT, free_address, until
from harness.waiting import TIMEOUT

RELEASE = int(re.search(r"pub const RELEASE: u32 = (\d+);", (ROOT / "crates/dqlite-formats/src/protocol.rs").read_text())[1])


def test_the_default_log_has_elections_members_and_a_missing_leader(cluster, server):
    cluster.form("vvv")
    third, expected = cluster[3].address, []

    def next_line(text):
        """Waits for a line with this text, after those that were awaited before."""
        expected.append(f"(.*{re.escape(text)}.*\n)")
        return until(repr(text), lambda: re.search("^" + "(?:.*\n)*?".join(expected), cluster[1].output(), re.MULTILINE))[len(expected)]

    next_line(f"at {third} is a voter now, was a spare")
    server.require("transfer", "--servers", third, third)
    next_line(f"at {third} leads 3 voters")
    cluster.kill(2, 3)
    assert "Z WARN " in next_line("no leader is known for")


@pytest.fixture
def log_of(server, folder):
    """The log of a new node from its start to its stop. In a variable, `{stream}` is the identity of the log's file."""
    server.environment.pop("LIBDQLITE_TRACE", None)
    numbers = itertools.count(1)

    def run(*options, **variables):
        directory, address = folder / f"logged{next(numbers)}", free_address()
        log = directory.with_suffix(".log")
        log.touch()
        environment = {name: value.format(stream=f"{log.stat().st_dev}:{log.stat().st_ino}") for name, value in variables.items()}
        # Only standard error counts as the log.
        setup = {"environment": environment, "wrapper": ["sh", "-c", 'exec "$@" >/dev/null', "sh"], "wait": False}
        with server.serve(directory, address, "--new-cluster", "--address", address, *options, **setup) as node:
            until("the start", lambda: " serves at " in node.output() or not node.is_running())
            if node.is_running():
                node.stop()
            return node.output()

    return run


def test_the_option_or_else_the_variable_chooses_the_level(log_of):
    # The variable alone does not mean that journald reads the stream.
    usual = log_of(JOURNAL_STREAM="1:1")
    assert "Z INFO  this node leads term 1\n" in usual and "\ndqlite-node: the node has stopped\n" in usual and "DEBUG" not in usual
    quiet = log_of("--log-level", "error", LIBDQLITE_TRACE="1")
    assert quiet.startswith("dqlite-node: node ") and len(quiet.splitlines()) == 1
    assert "Z DEBUG " in log_of("--log-level", "debug")
    assert "\nLIBDQLITE[" in log_of(LIBDQLITE_TRACE="1")


def test_the_release_is_in_the_first_line_the_version_the_status_and_the_metrics(log_of, cluster, server):
    log, release, version = log_of(), f" release {RELEASE}", "1.18.7"
    assert log.splitlines()[0].endswith(release)
    assert log.count(f"{release}\n") == 1
    assert server.run("-V").stdout == f"dqlite-node {version}{release}\n"
    assert server.run("--version").stdout == f"dqlite-node {version} (libdqlite {version}){release}\n"
    cluster.form("v")
    assert cluster.metric(1, "dqlite_release") == RELEASE
    assert [line.rpartition(" ")[2] for line in cluster.run("status").stdout.splitlines()[:2]] == ["RELEASE", str(RELEASE)]
    assert f'"release": {RELEASE},' in cluster.run("status", "--json").stdout


def test_lines_for_journald_begin_with_their_priority(log_of):
    log = log_of(JOURNAL_STREAM="{stream}")
    assert all(line.startswith("<") for line in log.splitlines()), log
    assert "<6>this node leads term 1\n" in log and "<5>dqlite-node: node " in log
    assert log_of("--voters", "2", JOURNAL_STREAM="{stream}") == "<3>dqlite-node: --voters: expected an odd number from 1 to 99, found 2\n"


def test_the_service_manager_is_notified_on_a_path_and_on_an_abstract_socket(cluster, folder):
    for name in f"{folder}/notify", f"@{folder}/notify":
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.bind(re.sub("^@", "\0", name))
            manager.settimeout(TIMEOUT)
            node = cluster.start(cluster.new(environment={"NOTIFY_SOCKET": name}), "--new-cluster")
            has_abstract_sockets = not (node.directory / FILE).read_bytes().splitlines()[1].startswith(b"/")
            node.stop()
            assert [manager.recv(64), manager.recv(64)] == [b"READY=1\n", b"STOPPING=1\n"]
        # The portable build has none, so its socket for local access is a file.
        if not has_abstract_sockets:
            break
