"""Workers that read a database beyond their cache from their node's page file."""

import shutil
import textwrap
from pathlib import Path

import pytest
from harness import free_address

# The node evicts nearly all pages at once, and the worker caches few.
TINY_CACHES = {"LIBDQLITE_TEST_CACHE_PAGES": "16", "DQLITE_CACHE_KIB": "64"}

HELPERS = """
from page_rows import *

def start_host(options="", *prefix, directory="d"):
    host = Agent(*prefix)
    host(f"(node := Node({directory!r}, {options})).wait_until_ready(120), (rows := __import__('page_rows'))")
    return host

def begin_by_address(db, value):
    "Leaves a transaction open that knows all addresses."
    until(lambda: reads_by_address(db, value))
    db.execute("BEGIN")
    assert reads_by_address(db, value)
"""

FILLED = """
    host = start_host()
    host("rows.write(node.database('app'), 1)")
    path = Node("d", attach_only=True).database("app")
    db = connect(path)
"""


@pytest.fixture
def worker(python, folder):
    """Runs the parts as one program."""
    shutil.copy(Path(__file__).with_name("page_rows.py"), folder)

    def run(*parts, arguments=(), variables=TINY_CACHES):
        return python("".join(map(textwrap.dedent, [HELPERS, *parts])), *arguments, **variables)

    return run


def test_all_rows_have_pages_with_one_checksum(worker):
    worker("""
        checksums = []
        for value in 1, 2:
            write("plain.db", value)
            content = Path("plain.db").read_bytes()
            checksums += [zlib.crc32(content[at : at + PAGE]) for at in range(0, len(content), PAGE)]
        assert max(map(checksums.count, checksums)) == 2 * ROWS
    """)


def test_a_worker_reads_by_address_what_plain_sqlite_has(worker, seed):
    program = """
        import random
        chance = random.Random(sys.argv[1])
        write("plain.db", 1)
        plain, query, pages = connect("plain.db"), "SELECT * FROM t ORDER BY id", 0
        for value in range(2, 30):
            keys = chance.sample(range(ROWS), chance.choice([1, 5, 100]))
            if chance.random() < 0.5:
                write(path, value, keys)
            else:
                host(f"rows.write(node.database('app'), {value}, {keys})")
            write("plain.db", value, keys)
            if chance.random() < 0.2:
                statements = [f"DELETE FROM t WHERE id > {chance.randrange(ROWS // 2, ROWS)}", "VACUUM"]
                host(f"run(node.database('app'), *{statements})"), run("plain.db", *statements)
            found = []
            pages += pages_from_files(lambda: found.extend(db.execute(query)))
            assert found == plain.execute(query).fetchall(), value
        assert pages > 10 * ROWS, pages
    """
    worker(FILLED, program, arguments=[str(seed)])


def test_a_database_within_the_budget_gets_addresses_when_a_worker_needs_them(worker):
    program = """
        host = start_host("memory='256M'")
        host("rows.write(node.database('app'), 1, range(1500))")
        host("rows.check(rows.connect(node.database('app')), 1, range(1500))")
        assert os.path.getsize("d/pages") <= PAGE
        db = connect(Node("d", attach_only=True).database("app"))
        until(lambda: reads_by_address(db, 1, 1500))
    """
    worker(program, variables={"DQLITE_CACHE_KIB": "64"})


def test_a_reader_that_has_lost_its_version_gets_no_page_from_a_reused_slot(worker):
    program = """
        begin_by_address(db, 1)
        values = iter(range(2, 10_000))

        def are_slots_reused():
            host(f"rows.write(node.database('app'), {next(values)})")
            content = Path("d/pages").read_bytes()
            return sum(body(key, 1)[-12:] in content for key in range(0, ROWS, 10)) < ROWS // 20

        until(are_slots_reused)
        assert count_failures(db, 1) == 1
        db.rollback()
        last = next(values) - 1
        until(lambda: reads_by_address(db, last))
    """
    worker(FILLED, program, variables=TINY_CACHES | {"LIBDQLITE_OLD_READER_GRACE_MS": "2000", "LIBDQLITE_OLD_READER_MIB_MAX": "1"})


@pytest.mark.parametrize("end", ["kill", "exit"])
def test_an_open_read_gets_no_page_of_the_next_node(worker, end):
    program = f"""
        begin_by_address(db, 1)
        host.{end}()
        host = start_host()
        for value in 2, 3, 4:
            host(f"rows.write(node.database('app'), {{value}})")
        assert count_failures(db, 1) == 1
        db.rollback()
        until(lambda: reads_by_address(db, 4))
        assert page_file_descriptors() == 1
    """
    worker(FILLED, program)


def test_a_forked_child_does_not_hide_the_end_of_its_killed_node(worker):
    program = """
        begin_by_address(db, 1)
        child = Agent(parent=host)
        host.kill()
        host = start_host()
        for value in 2, 3, 4:
            host(f"rows.write(node.database('app'), {value})")
        assert count_failures(db, 1) == 1
    """
    worker(FILLED, program)


def test_a_damaged_page_is_not_read_and_quarantines_the_database(worker):
    program = """
        until(lambda: reads_by_address(db, 1))
        with open("d/pages", "r+b") as file:
            for found in re.finditer(re.escape(body(100, 1)[-12:]), file.read()):
                file.seek(found.start())
                file.write(b"x")
        # The node repairs the page from its log.
        until(lambda: count_failures(db, 1) == 0)
        until(lambda: reads_by_address(db, 1))
    """
    assert "database 'app' is quarantined" in worker(FILLED, program).stderr


@pytest.mark.soak
def test_an_open_read_gets_no_page_of_an_installed_snapshot(worker):
    program = """
        leader = start_host(f"address={sys.argv[1]!r}, voters=1, standbys=1", directory="a")
        leader("rows.write(node.database('app'), 1)")
        logged = ["sh", "-c", 'exec "$@" 2>log', "sh"]
        follower = start_host(f"address={sys.argv[2]!r}, join={sys.argv[1]!r}, voters=1, standbys=1, log_level='info'", *logged)
        node = Node("d", attach_only=True)
        old, idle = connect(node.database("app", stale="forever")), connect(node.database("app"))
        begin_by_address(old, 1)
        until(lambda: reads_by_address(idle, 1))
        installs = lambda: Path("log").read_text().count("is installed")
        before = installs()
        os.kill(follower.pid, signal.SIGSTOP)
        try:
            ballast = ["CREATE TABLE t AS SELECT 0 AS a", *80 * ["UPDATE t SET a = randomblob(1000000)"]]
            leader(f"run(node.database('ballast'), *{ballast}), rows.write(node.database('app'), 2)")
        finally:
            os.kill(follower.pid, signal.SIGCONT)
        until(lambda: installs() > before)
        until(lambda: reads_by_address(idle, 2))
        leader("rows.write(node.database('app'), 3)")
        until(lambda: reads_by_address(idle, 3))
        count_failures(old, 1)
        old.rollback()
        until(lambda: reads_by_address(old, 3))
        follower.kill(), leader.kill()
    """
    worker(program, arguments=[free_address(), free_address()])


def test_a_process_has_one_descriptor_of_the_file_and_a_forked_child_opens_its_own(worker):
    program = """
        for name in "second", "third":
            host(f"rows.write(node.database({name!r}), 1)")
        node = Node("d", attach_only=True)
        readers = [connect(node.database(name)) for name in ("app", "app", "second", "third")]
        for reader in readers:
            begin_by_address(reader, 1)
        assert page_file_descriptors() == 1
        if not (child := os.fork()):
            own = connect(path)
            until(lambda: reads_by_address(own, 1))
            os._exit(page_file_descriptors())
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
        assert all(reads_by_address(reader, 1) for reader in readers)
    """
    worker(FILLED, program)


def test_a_worker_that_cannot_open_the_file_reads_through_the_node(worker):
    program = """
        host = start_host()
        host("rows.write(node.database('app'), 1)")
        os.rename("d/pages", "d/moved")
        os.symlink("moved", "d/pages")
        db = connect(Node("d", attach_only=True).database("app"))
        assert read_locally(db, "SELECT body FROM t") == [(body(key, 1),) for key in range(ROWS)]
        assert not reads_by_address(db, 1) and page_file_descriptors() == 0
        os.rename("d/moved", "d/pages")
        until(lambda: reads_by_address(db, 1))
    """
    worker(program)


@pytest.mark.soak
def test_the_last_release_works_as_the_node_and_as_the_worker(worker, last_site):
    program = """
        prefix = ["env", f"PYTHONPATH={sys.argv[1]}"]
        host = start_host("", *prefix)
        assert host("dqlite_embed.__file__").startswith(sys.argv[1])
        db = connect(Node("d", attach_only=True).database("app"))
        for value in 1, 2:
            host(f"rows.write(node.database('app'), {value})")
            until(lambda: reads_by_address(db, value))
        host.exit()
        host, earlier = start_host(), start_host("", *prefix)
        earlier("(db := rows.connect(node.database('app')))")
        for value in 3, 4:
            earlier(f"rows.write(node.database('app'), {value})")
            until(lambda: reads_by_address(db, value))
            until(lambda: earlier(f"rows.reads_by_address(db, {value})"))
    """
    worker(program, arguments=[str(last_site)])
