"""Provisional writes of workers, in the group commits of their node's process."""

import shutil
import textwrap
from pathlib import Path

import pytest
from harness import free_address

IMPORTS = """
    from turns import SCHEMA, WIDE, agent, enter_turn, has_unread_page, worker

    def freeze(process):
        os.kill(process.pid, signal.SIGSTOP)
        until(lambda: all(open(f"/proc/{process.pid}/task/{it}/stat").read().rpartition(")")[2].split()[0] == "T" for it in os.listdir(f"/proc/{process.pid}/task")))

    def thaw(process):
        os.kill(process.pid, signal.SIGCONT)

    def at_leader(*statements):
        return leader(f"retry(lambda: run(node.database('app'), *{statements!r}))")

    def append(processes, rounds):
        [it(f"w.start(w.append, {rounds})") for it in processes], [it("w.result()") for it in processes]
        rows = at_leader("SELECT n FROM t ORDER BY rowid")
        assert rows == list(range(len(rows)))

    def count_in_wide(processes):
        "Returns whether each has had a turn."
        [it("w.start(w.count_in_wide, 15)") for it in processes], [it("w.result()") for it in processes]
        assert at_leader("SELECT n FROM t ORDER BY rowid") == list(range(*at_leader("SELECT sum(n) FROM wide")))
        return [it("w.counts()")[0] > 0 for it in processes]

    def totals():
        statements = json.loads(subprocess.check_output(["dqlite-node", "top", "--data", "b", "--json"]))["statements"]
        return sum(it["calls"] for it in statements if it["sql"] == "(dqlite-run: commit)"), int(*at_leader("PRAGMA dqlite_wait('0 0')"))

    def commits(processes, rounds):
        "How many commits a sole node is sent for 4 transactions per round and process."
        before = totals()
        append(processes, rounds)
        sent, entries = [now - then for now, then in zip(totals(), before)]
        print(f"{4 * rounds * len(processes)} transactions, {sent} commits, {entries} log entries; turns, reads, commits:", [it("w.counts()") for it in processes])
        return sent
"""

ALONE = """
    leader = agent()
    leader("(node := Node('b')).wait_until_ready(120)")
    at_leader(*SCHEMA)
"""

# The workers are attached to a stand-by, whose role no election changes. No process takes its directory over.
AT_A_FOLLOWER = """
    leader, follower = agent(), agent()
    leader(f"(node := Node('a', address={sys.argv[1]!r}, voters=1, standbys=1)).wait_until_ready(120)")
    at_leader(*SCHEMA)
    follower(f"(node := Node('b', address={sys.argv[2]!r}, join={sys.argv[1]!r}, voters=1, standbys=1)).wait_until_ready(120)")
    first, second = worker("b", connect=1), worker("b", connect=1)
    enter_turn(first, second)
    assert first("w.sql('INSERT INTO t VALUES (1)')") == []
"""


@pytest.fixture
def scenario(python, folder):
    shutil.copy(Path(__file__).with_name("turns.py"), folder)

    def run(*parts, argument="", **variables):
        print(python("".join(map(textwrap.dedent, [IMPORTS, *parts])), free_address(), free_address(), argument, **variables).stdout)

    return run


def test_workers_share_commits_with_each_other_and_with_the_nodes_process(scenario):
    program = """
        workers = [worker("b") for _ in range(4)]
        leader("w.connect('b')")
        for processes in workers, [leader, workers[0]]:
            # The processes may happen to run one after the other.
            until(lambda: commits(processes, 25) < 100 * len(processes))
        assert all(it("w.counts()")[0] for it in workers) and not leader("w.counts()")[0]
    """
    scenario(ALONE, program)


def test_a_worker_keeps_pages_between_turns_until_they_change(scenario):
    program = """
        at_leader(WIDE)
        first, second, successor = worker("b", connect=120), worker("b", connect=120), agent()
        successor("(node := Node('b'))")

        def requests_for_sum(expected):
            enter_turn(first, second)
            before = first("w.counts()")[1]
            assert first("w.sql('SELECT sum(n) FROM wide')") == [expected] and first("w.sql('COMMIT')") == []
            return first("w.counts()")[1] - before

        def check(expected):
            assert any(requests_for_sum(expected) == 0 for _ in range(20))

        check(0)
        for writer, other, end, total in (first, second, "COMMIT", 40), (first, second, "ROLLBACK", 40), (second, first, "COMMIT", 80):
            enter_turn(writer, other)
            assert writer(f"w.sql('UPDATE wide SET n = n + 1', {end!r})") == []
            check(total)
        at_leader("VACUUM INTO 'backup.db'", "DELETE FROM wide WHERE rowid <= 10", "VACUUM")
        check(60)
        leader("sqlite3.connect('backup.db').backup(sqlite3.connect(node.database('app'), timeout=120))")
        check(80)
        leader.kill()
        leader = successor
        at_leader("UPDATE wide SET n = 3")
        check(120)
    """
    scenario(ALONE, program)


def test_workers_that_write_at_once_read_no_stale_page(scenario):
    program = """
        at_leader(WIDE)
        leader("w.connect('b')")
        processes = [leader, worker("b", provisional=False), worker("b", "env", "DQLITE_CACHE_KIB=32"), worker("b"), worker("b")]
        until(lambda: all(count_in_wide(processes)[2:]))
    """
    scenario(ALONE, program)


def test_a_worker_with_many_threads_opens_few_connections_for_turns(scenario):
    program = """
        workers, most = [worker("b") for _ in range(2)], 0
        [it("w.start(w.append_in_threads, 50)") for it in workers]
        while any(it("w.background.is_alive()") for it in workers):
            names = subprocess.run(f"cat /proc/{leader.pid}/task/*/comm", shell=True, capture_output=True).stdout
            most = max(most, names.count(b"dqlite-turns"))
            time.sleep(0.1)
        # The thread of a closed connection may not have ended yet.
        assert most <= 2 * 2 * 16 and at_leader("SELECT n FROM t ORDER BY rowid") == list(range(500))
    """
    scenario(ALONE, program)


def test_neither_a_lone_writer_nor_the_default_mode_connects_for_turns(scenario):
    program = """
        exact, lone = [worker("b", provisional=False) for _ in range(3)], worker("b")
        assert commits(exact, 3) == 36 and commits([lone], 10) == 40
        assert not any(it("w.counts()")[0] for it in [*exact, lone])
        assert subprocess.run(f"grep -qs dqlite-turns /proc/{leader.pid}/task/*/comm", shell=True).returncode
    """
    scenario(ALONE, program)


@pytest.mark.parametrize("options", ["{}", "{'stale': 'forever'}", "{'stale': 60}"], ids=["linearizable", "stale_forever", "stale"])
def test_every_kind_of_transaction_works_in_a_turn(scenario, options):
    program = """
        assert first("w.sql('COMMIT')") == []
        first, second = [worker("b", **eval(sys.argv[3])) for _ in range(2)]

        def in_turn(*statements):
            enter_turn(first, second)
            return first(f"w.sql(*{statements!r})")

        assert in_turn("INSERT INTO t VALUES (2)", "COMMIT", "SELECT n FROM t") == [1, 2]
        assert in_turn("INSERT INTO t VALUES (3)", "ROLLBACK", "SELECT n FROM t") == [1, 2]
        assert in_turn("INSERT OR IGNORE INTO t VALUES (2)", "COMMIT", "SELECT n FROM t") == [1, 2]
        fill = "CREATE TABLE large AS WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 600) SELECT n, zeroblob(3000) AS padding FROM s"
        assert in_turn(fill, "COMMIT", "SELECT count(*) FROM large") == [600]
        assert in_turn("UPDATE large SET n = 1", "COMMIT", "SELECT sum(n) FROM large") == [600]

        # A cursor outlives the turn, and keeps its version.
        for statement, has_other_write in ("UPDATE large SET n = 2 WHERE rowid = 600", True), ("UPDATE beats SET n = -1", False):
            in_turn("PRAGMA shrink_memory", statement)
            first("(cursor := w.db.execute('SELECT n FROM large')).fetchone()")
            first("w.db.execute('COMMIT')")
            if has_other_write:
                at_leader("UPDATE large SET n = 3")
                assert first("sum(n for n, in cursor)") == 600
            else:
                assert first("w.sql('INSERT INTO t VALUES (4)')") == []
                assert first("sum(n for n, in cursor)") == 3 * 599
        assert at_leader("SELECT n FROM t") == [1, 2, 4] and at_leader("PRAGMA integrity_check") == ["ok"]
        assert in_turn("PRAGMA delete_database", "COMMIT", "SELECT name FROM sqlite_schema") == []
        assert at_leader("SELECT name FROM sqlite_schema") == []
        follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, argument=options)


def test_a_killed_worker_leaves_its_group_and_a_commit_that_it_has_handed_over_completes(scenario):
    program = """
        # Its child must not keep the connection open.
        child = Agent(parent=first)
        first.kill()
        assert second("w.sql('INSERT INTO t VALUES (2)')") == []

        enter_turn(third := worker("b", connect=1), second)
        third("w.sql('INSERT INTO t VALUES (3)')")
        freeze(leader)
        try:
            third("w.start(w.sql, 'COMMIT')")
            until(lambda: has_unread_page(sys.argv[1]))
            third.kill()
        finally:
            thaw(leader)
        until(lambda: at_leader("SELECT n FROM t") == [2, 3])
        child.kill(), follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="600000")


def test_the_idle_timeout_ends_the_turn_of_a_frozen_worker_and_not_a_long_statement(scenario):
    program = """
        first("w.db.create_function('pause', 0, lambda: time.sleep(6))")
        first("w.start(w.sql, 'SELECT pause()', 'COMMIT')")
        assert second("w.sql('INSERT INTO t VALUES (2)')") == [] and first("w.result()") == []

        enter_turn(first, second)
        first("w.sql('INSERT INTO t VALUES (3)')")
        freeze(first)
        try:
            assert second("w.sql('INSERT INTO t VALUES (4)')") == []
        finally:
            thaw(first)
        assert first("w.sql('COMMIT')") in (10, 516)
        enter_turn(first, second)
        assert first("w.sql('COMMIT', 'SELECT n FROM t')") == [1, 2, 4]
        follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="3000")


def test_groups_go_on_beside_a_frozen_worker(scenario):
    program = """
        freeze(first)
        try:
            assert second("w.sql('INSERT INTO t VALUES (2)')") == []
            enter_turn(second, worker("b", connect=1))
        finally:
            thaw(first)
        assert second("w.sql('INSERT INTO t VALUES (3)', 'COMMIT')") == []
        assert first("w.sql('COMMIT')") in (10, 516)
        enter_turn(first, second)
        assert first("w.sql('COMMIT', 'SELECT n FROM t')") == [2, 3]
        follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="3000")


def test_a_turn_that_was_idle_still_commits_before_those_that_wait(scenario):
    program = """
        third = worker("b", connect=1)
        for n, process in (2, second), (3, third):
            process(f"w.start(w.sql, 'INSERT INTO t SELECT {n} FROM t WHERE n = 1')")
        time.sleep(3)
        assert first("w.sql('COMMIT')") == second("w.result()") == third("w.result()") == []
        enter_turn(first, second)
        assert first("w.sql('COMMIT', 'SELECT n FROM t ORDER BY n')") == [1, 2, 3]
        follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="600000")


def test_a_turn_is_not_passed_to_a_worker_that_needs_the_lock_of_an_attached_database(scenario):
    program = """
        def begins():
            statements = json.loads(subprocess.check_output(["dqlite-node", "top", "--data", "b", "--json"]))["statements"]
            return sum(it["calls"] for it in statements if it["sql"] == "(dqlite-run: begin write)")

        leader("run(node.database('other'), 'CREATE TABLE u (n)')")
        workers = [worker("b") for _ in range(3)]
        [it("w.db.execute('ATTACH ? AS other', [str(w.node.database('other', provisional=True))])") for it in workers]
        transactions = 20 * ["BEGIN IMMEDIATE", "INSERT INTO t VALUES (NULL)", "INSERT INTO u VALUES (NULL)", "COMMIT"]

        def takes_no_turns():
            before, turns = begins(), [it("w.counts()")[0] for it in workers]
            [it(f"w.start(w.sql, *{transactions})") for it in workers]
            assert [it("w.result()") for it in workers] == [[]] * 3
            # One that is passed on has not asked the leader for its lock.
            assert begins() - before >= 2 * 60
            return turns == [it("w.counts()")[0] for it in workers]

        until(takes_no_turns)
        assert at_leader("SELECT count(*) FROM t") == leader("run(node.database('other'), 'SELECT count(*) FROM u')")
    """
    scenario(ALONE, program)


def test_a_worker_finds_the_commit_whose_answer_its_killed_node_took_along(scenario):
    program = """
        freeze(leader)
        try:
            first("w.start(w.sql, 'COMMIT')")
            until(lambda: has_unread_page(sys.argv[1]))
            freeze(follower)
        finally:
            thaw(leader)
        until(lambda: at_leader("SELECT n FROM t") == [1])
        # Now it could not be sent again.
        at_leader("INSERT INTO t VALUES (2)")
        follower.kill()
        assert first("w.result()") == [] and first("w.sql('SELECT n FROM t')") == [1, 2]
        leader.kill()
    """
    scenario(AT_A_FOLLOWER, program)


@pytest.mark.parametrize("end", ["follower.kill()", "follower('node.stop()')"], ids=["killed", "stopped"])
def test_a_turn_outlives_its_node_if_nobody_has_written(scenario, end):
    program = """
        eval(sys.argv[3])
        assert first("w.sql('UPDATE beats SET n = -1', 'COMMIT')") == []
        assert at_leader("SELECT n FROM t UNION ALL SELECT n FROM beats") == [1, -1]
        leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, argument=end)


def test_a_commit_that_a_killed_node_has_not_sent_is_sent_by_its_worker(scenario):
    program = """
        freeze(follower)
        first("w.start(w.sql, 'COMMIT')")
        follower.kill()
        assert first("w.result()") == [] and at_leader("SELECT n FROM t") == [1]
        leader.kill()
    """
    scenario(AT_A_FOLLOWER, program)


def test_a_lost_commit_is_not_sent_again_after_another_write(scenario):
    program = """
        follower.kill()
        at_leader("INSERT INTO t VALUES (2)")
        assert first("w.sql('COMMIT')") == 516 and first("w.sql('SELECT n FROM t')") == [2]
        leader.kill()
    """
    scenario(AT_A_FOLLOWER, program)


def test_a_worker_whose_own_connection_ends_with_the_node_asks_the_successor(scenario):
    program = """
        first, second, successor = worker("b", connect=120), worker("b", connect=120), agent()
        successor("(node := Node('b'))")
        enter_turn(first, second)
        first("w.sql('INSERT INTO t VALUES (1)')")
        freeze(leader)
        first("w.start(w.sql, 'COMMIT')")
        leader.kill()
        assert first("w.result()") == [] and second("w.sql('SELECT n FROM t')") == [1]
        enter_turn(first, second)
    """
    scenario(ALONE, program)


def test_the_leader_rolls_back_the_turn_of_a_frozen_node_and_refuses_its_late_commit(scenario):
    program = """
        freeze(follower)
        try:
            first("w.start(w.sql, 'COMMIT')")
            assert second("w.sql('INSERT INTO t VALUES (2)')") == []
            # The node might still send it.
            assert first("w.result()") == 7690
        finally:
            thaw(follower)
        enter_turn(first, second)
        assert first("w.sql('COMMIT', 'SELECT n FROM t')") == [2]
        follower.kill(), leader.kill()
    """
    scenario(AT_A_FOLLOWER, program, LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS="600000")


@pytest.mark.full
def test_a_large_transaction_in_a_turn_is_whole_also_when_its_leader_is_killed(scenario):
    program = """
        addresses = [sys.argv[1], sys.argv[2], sys.argv[3]]
        leader, follower, third = nodes = agent(), agent(), agent()
        for name, it, address in zip("abc", nodes, addresses):
            join = {} if it is leader else {"join": addresses[0]}
            it(f"(node := Node({name!r}, address={address!r}, **{join!r})).wait_until_ready(120)")
        until(lambda: subprocess.run(["dqlite-node", "status", "--data", "a"], capture_output=True, text=True).stdout.count(" voter ") == 3)
        at_leader(*SCHEMA, "CREATE TABLE large AS WITH s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 600) SELECT 0 AS n, zeroblob(3000) FROM s")
        first, second = worker("b"), worker("b")

        def commit(disturb):
            enter_turn(first, second)
            assert first("w.sql('UPDATE large SET n = n + 1')") == []
            before = first("w.sql('SELECT sum(n) FROM large')")[0] - 600
            first("w.start(w.sql, 'COMMIT')"), disturb()
            result = first("w.result()")
            found = third("retry(lambda: run(node.database('app'), 'SELECT sum(n) FROM large'))")[0] - before
            assert (result, found) in [([], 600), (10, 0), (516, 0), (7690, 0), (7690, 600)], (result, found)
            return result

        assert commit(lambda: None) == []
        commit(leader.kill)
        assert commit(lambda: None) == []
        assert third("run(node.database('app'), 'PRAGMA integrity_check')") == ["ok"]
        follower.kill(), third.kill()
    """
    scenario(program, argument=free_address(), DQLITE_TEST_OVERFLOW_BYTES="8192", LIBDQLITE_TEST_PART_PAGES="1")


def test_workers_of_dqlite_node_use_their_own_sessions(scenario):
    program = """
        with subprocess.Popen(["dqlite-node", "--data", "b", "--address", sys.argv[1], "--new-cluster", "--pages", "write"]) as server:
            try:
                until(lambda: not subprocess.run(["dqlite-node", "sql", "--data", "b", "app", "SELECT 1"], capture_output=True).returncode)
                leader = agent()
                leader("(node := Node('b', attach_only=True)).wait_until_ready(120)")
                at_leader(*SCHEMA)
                workers = [worker("b") for _ in range(3)]
                assert commits(workers, 5) == 60 and not any(it("w.counts()")[0] for it in workers)
            finally:
                server.kill()
    """
    scenario(program)


@pytest.mark.soak
def test_each_result_is_true_while_nodes_with_tls_are_killed(scenario):
    program = """
        subprocess.run(["dqlite-node", "certificate", "127.0.0.1"], check=True, capture_output=True)
        peers = [*sys.argv[1:4]]

        def start(n):
            process = agent()
            # An empty node waits for its peers.
            process(f"w.start(lambda: globals().update(node=Node('{n}', address={peers[n]!r}, peers={peers!r}, cert='1.crt', key='1.key')))")
            return process

        def wait_for_rows(without=None):
            for n in {0, 1, 2} - {without}:
                count = lambda: at_leader(f"SELECT count(*) FROM rows WHERE worker / 3 = {n}")[0]
                before = count()
                until(lambda: time.sleep(0.2) or count() > before + 20)

        nodes = [start(n) for n in range(3)]
        [it("w.result(), node.wait_until_ready(120)") for it in nodes]
        leader = nodes[0]
        at_leader("CREATE TABLE rows (worker, n)")
        workers = [worker(str(n // 3), connect=120) for n in range(9)]
        [it(f"w.start(w.insert_until_stopped, {n})") for n, it in enumerate(workers)]
        for n, stops in (0, False), (1, False), (2, False), (0, True), (1, True), (2, True):
            wait_for_rows()
            if stops:
                nodes[n]("node.stop()")
            nodes[n].kill()
            leader = nodes[n - 1]
            wait_for_rows(without=n)
            nodes[n] = start(n)
            nodes[n]("w.result()")
        wait_for_rows()
        open("stop", "w").close()
        for n, it in enumerate(workers):
            tried, failed = it("w.result()")
            rows = at_leader(f"SELECT n FROM rows WHERE worker = {n} ORDER BY rowid")
            print(tried, failed, it("w.counts()"))
            absent = {row for row, code in failed if code != 7690 or row not in rows}
            assert rows == [row for row in range(tried) if row not in absent]
        assert any(it("w.counts()")[0] for it in workers) and at_leader("PRAGMA integrity_check") == ["ok"]
        [it.kill() for it in nodes]
    """
    scenario(program, argument=free_address())


@pytest.mark.soak
@pytest.mark.parametrize("has_old_node", [False, True], ids=["new_node", "old_node"])
def test_turns_are_shared_with_the_last_release(scenario, last_site, has_old_node):
    program = f"""
        old = ["env", "PYTHONPATH={last_site}"]
        leader = agent(*old * {has_old_node})
        leader("(node := Node('b')).wait_until_ready(120)")
        at_leader(*SCHEMA, WIDE)
        workers = [worker("b", *prefix) for prefix in 2 * [old, []]]
        until(lambda: all(count_in_wide(workers)))
    """
    scenario(program)


@pytest.mark.soak
@pytest.mark.parametrize("earlier", ["node", "leader"])
def test_releases_are_mixed(scenario, last_site, earlier):
    program = f"""
        old, has_old_node = ["env", "PYTHONPATH={last_site}"], {earlier == "node"}
        leader, follower = agent(*old * (not has_old_node)), agent(*old * has_old_node)
        leader(f"(node := Node('a', address={{sys.argv[1]!r}}, voters=1, standbys=1)).wait_until_ready(120)")
        at_leader(*SCHEMA)
        follower(f"(node := Node('b', address={{sys.argv[2]!r}}, join={{sys.argv[1]!r}}, voters=1, standbys=1)).wait_until_ready(120)")
        new, earlier = [worker("b") for _ in range(3)], worker("b", *old)
        for _ in range(2):
            append([*new, earlier], 10)
        assert at_leader("SELECT count(*) FROM t") == [320]
        for number, (process, other) in enumerate([(new[0], earlier), (earlier, new[0])], 320):
            enter_turn(process, other)
            assert process("w.sql(w.APPEND, 'COMMIT', 'SELECT max(n) FROM t')") == [number]
        follower.kill(), leader.kill()
    """
    scenario(program)
