"""Tests the commands of `dqlite-node` that change a stopped node's directory: `restore`, `recover` and `renumber`.

Each is killed, or gets an error, at every rename, deletion and sync. A second run must then leave what an undisturbed one does,
and what the first has printed must be true. Also tests what the commands say about missing data.
"""

import itertools
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness import compile_shim, retry, until
from operations.offline import KILL, STEPS, Fault, damage_log, has_strace


def wait_until_logged(text, nodes):
    def has_text(node):
        with suppress(FileNotFoundError):
            return any(text.encode() in path.read_bytes() for path in sorted(node.directory.glob("open-*")))
        return False

    until(f"'{text}' in the logs", lambda: all(map(has_text, nodes)))


@pytest.fixture
def members(cluster):
    """Three voters and a spare with some rows, all stopped."""
    first, *_, spare = nodes = cluster.grow(3, "--standbys", "0") + cluster.grow(1, "--standbys", "0")
    until("the spare's list", lambda: spare.address in (spare.directory / "node-store").read_text())
    cluster.program.sql(first.address, "CREATE TABLE t(a)")
    # A slow disk would store many rows in its last write, where damage cannot be told from a power failure.
    for text in map("row {:02}".format, range(12)):
        cluster.program.sql(first.address, f"INSERT INTO t VALUES('{text}')")
        wait_until_logged(text, nodes[:3])
    cluster.kill(*reversed(nodes))
    return nodes


def state_of(server, directory):
    """What a start would find, without the numbers that differ between runs."""
    done = server.run("check", directory)
    lines = [line for line in done.stdout.splitlines() if not line.startswith(("log", "recovery"))]
    names = ("server-info", "node-store", "info.yaml", "cluster.yaml", "moved-members", "dqlite-node.toml")
    lines += [f"{name}: {(directory / name).read_text()}" for name in names if (directory / name).exists()]
    return done.returncode, re.sub(r"\b[0-9a-f]{12,}\b", "ID", "\n".join(lines))


@pytest.fixture(params=[pytest.param(False, id="steps", marks=pytest.mark.shipped), pytest.param(True, id="writes", marks=pytest.mark.soak)])
def is_thorough(request):
    """Whether there is a kill, an I/O error and a full disk at each step, and at each write too."""
    return request.param


@pytest.fixture
def sweep(server, folder, is_thorough):
    if not has_strace():
        pytest.skip("strace is missing or may not trace")
    preloaded = {}
    if is_thorough:
        preloaded = {"LD_PRELOAD": str(compile_shim(Path(__file__).with_name("wakeups.c"), folder))}
        kinds = list(itertools.product([*STEPS, "write", "pwrite64", "mkdir", "mkdirat", "rmdir", "ftruncate"], [KILL, "error=EIO", "error=ENOSPC"]))
    else:
        # An error at a rename shows the same as one at the sync after it.
        kinds = [(call, "error=EIO" if "sync" in call else KILL) for call in STEPS]
    names = itertools.count()

    def copy(original):
        path = folder / f"copy{next(names)}"
        if original:
            subprocess.run(["cp", "-a", original, path], check=True)
        return path

    def sweep(original, words, check_failure):
        """`words` makes the arguments for a directory. `check_failure` gets its state after a failure, and the message."""
        whole = copy(original)
        server.require(*words(whole))
        expected, count = state_of(server, whole), 0
        for (call, effect), in_any_thread in itertools.product(kinds, [False] if original else [False, True]):
            environment = server.environment if effect == KILL else server.environment | preloaded
            for number in itertools.count(1):
                directory, fault = copy(original), Fault(call, number, effect, in_any_thread)
                done = fault.run([*server.command, *words(directory)], environment, directory.with_suffix(".trace"))
                if not done:
                    break
                place = f"{words(directory)} with {fault}: {done.stderr.strip()}"
                if done.returncode and not check_failure(state_of(server, directory), expected, done.stderr if effect != KILL else None, place):
                    server.require(*words(directory))
                assert state_of(server, directory) == expected, place
                shutil.rmtree(directory)
                count += 1
        assert count >= 10, "too few interruptions"

    return sweep


@pytest.mark.lasts(30)
def test_an_interrupted_restore_can_be_repeated(sweep, is_thorough, folder):
    backup = folder / "app.db"
    with closing(sqlite3.connect(backup)) as database:
        database.execute("CREATE TABLE t(a)")

    def check_failure(state, whole, said, place):
        # The last step is the line on standard output.
        assert state[0] == 2 or state == whole, f"{place}: a part of a node: {state}"
        assert said is None or is_thorough or ("has the restored node" in said) == (state == whole), f"{place}: not true of {state}"
        return state == whole

    words = ["--address", "127.0.0.1:9001", "--memory", "64", f"app={backup}"]
    sweep(None, lambda directory: ["restore", "--new", directory, *words], check_failure)


def test_an_interrupted_recovery_can_be_repeated(sweep, is_thorough, members):
    def check_failure(state, _, said, place):
        count = state[1].count("\nmember ")
        assert state[0] < 2 and count in (1, 4), f"{place}: no node can start: {state}"
        is_told = any(text in (said or "") for text in ("only member now", "the new members are set"))
        assert said is None or is_thorough or is_told == (count == 1), f"{place}: not true of {count} members"
        return False

    sweep(members[0].directory, lambda directory: ["recover", directory], check_failure)


def test_an_interrupted_renumbering_can_be_repeated(sweep, server, members):
    one, two, *_ = members
    before = state_of(server, one.directory)

    def check_failure(state, whole, _, place):
        assert state in (before, whole) or "has not finished: run dqlite-node renumber" in state[1], f"{place}: a node could start with {state}"
        return False

    swap = [f"{one.address}={two.address}", f"{two.address}={one.address}"]
    sweep(one.directory, lambda directory: ["renumber", directory, *swap], check_failure)


@pytest.mark.check
@pytest.mark.shipped
def test_recover_says_what_is_missing(cluster, server, members):
    intact, damaged, spare = map(cluster.image, (1, 1, 4))
    damage_log(damaged)
    # As just after a promotion: the file lags behind the log.
    store = intact / "node-store"
    store.write_text(store.read_text().replace("voter", "spare"))
    for directory, lacks in ((intact, None), (damaged, "are given up"), (damaged, "are given up"), (spare, "it has no databases")):
        status, said = server.outcome("recover", directory)
        assert ("empty directories" in said) == (status == 0) == (lacks is None) and (lacks or "") in said, f"{lacks} expected, found {said}"
        assert (lacks or "") in server.require("recover", "--allow-loss", directory)


@pytest.mark.check
@pytest.mark.shipped
def test_lost_entries_are_named_when_there_is_no_leader(cluster, server, c_host, members):
    node = members[0]
    damage_log(node.directory)
    cluster.start(node, wait=False)
    retry("an answer", lambda: node.call("leader"))
    assert f"{node.address} has lost its log entries up to" in server.run("status", "--servers", node.address, "--timeout", "1").stdout
    node.kill()

    # In a program, and without tracing.
    with c_host.start(node.directory, node.address, "latency=10", node_id=node.id) as embedded:
        until("a warning", lambda: bool(re.search("libdqlite: no leader .* has lost its log entries", embedded.output())))


@pytest.mark.check
@pytest.mark.shipped
def test_check_fails_without_a_node(server, folder, members):
    (empty := folder / "empty").mkdir()
    for directory, end in ((empty, "has no node"), (folder, "instead")):
        status, said = state_of(server, directory)
        assert status == 2 and said.endswith(end), f"no node expected, found {status}: {said}"
    assert state_of(server, members[-1].directory)[0] == 0, "a spare without a log is a node"
