"""The example web service, and the guide that shows it."""

import re
import sqlite3
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from harness import ROOT, Process, free_address


def ask(address, method):
    with closing(HTTPConnection(address, timeout=120)) as connection:
        connection.request(method, "/visits")
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return int(response.read())


def test_the_service_survives_the_loss_of_any_process(examples, server, folder):
    peers, sites = ([free_address() for _ in range(3)] for _ in range(2))
    commands = [[examples / "web", folder / f"web{n}", sites[n], peers[n], ",".join(peers)] for n in range(3)]
    with ExitStack() as stack:
        processes = [stack.enter_context(Process(commands[n], server.environment, folder / f"web{n}.log")) for n in range(3)]
        for process in processes:
            process.wait_for("listening on http")
        count = 0
        for lost, process in enumerate(processes):
            server.wait_until_healthy(peers)
            process.kill()
            # Enough requests for every worker's connection.
            for site in 4 * (sites[:lost] + sites[lost + 1 :]):
                count += 1
                assert ask(site, "POST") == count
            process.launch(commands[lost], server.environment)
            process.wait_for("listening on http")
            assert [ask(site, "GET") for site in sites] == [count] * 3


def test_a_sqlite_file_moves_into_the_running_service(examples, server, folder):
    with closing(sqlite3.connect(folder / "old.db")) as old:
        old.executescript("PRAGMA journal_mode=WAL; CREATE TABLE counters(name PRIMARY KEY, value); INSERT INTO counters VALUES('visits', 41)")
    site, address = free_address(), free_address()
    with Process([examples / "web", folder / "data", site, address, address], server.environment, folder / "web.log") as process:
        process.wait_for("listening on http")
        server.require("load", "--data", "data", "--replace", "web", "old.db")
        assert ask(site, "POST") == 42


def test_the_manual_shows_code_that_is_tested():
    sources = [ROOT / "examples/web/main.rs", *(ROOT / "tests/system/embedded/dependant").glob("*.rs")]
    tested = "".join("".join(source.read_text().split()) for source in sources)
    blocks = re.findall(r"```rust\n(.*?)```", (ROOT / "docs/coding/rust.md").read_text(), re.DOTALL)
    assert blocks
    assert [block for block in blocks if "".join(block.split()) not in tested] == []
