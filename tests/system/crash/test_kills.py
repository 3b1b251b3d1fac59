"""Acknowledged commits survive `kill -9`."""

import pytest
from crash.kills import Ledger
from harness import Failure

pytestmark = pytest.mark.on_disk


@pytest.mark.shipped
@pytest.mark.lasts(60)
def test_kills_under_load(cluster, c_host, chance, size):
    Ledger(cluster, [c_host], chance).run(size("kills", 200))


@pytest.mark.shipped
@pytest.mark.lasts(30)
def test_kills_with_a_small_cache(cluster, c_host, chance, size):
    Ledger(cluster, [c_host], chance, {"LIBDQLITE_TEST_CACHE_PAGES": "16"}).run(size("kills", 100))


@pytest.mark.shipped
@pytest.mark.lasts(30)
def test_kills_during_transactions_in_parts(cluster, c_host, chance, size):
    Ledger(cluster, [c_host], chance, {"LIBDQLITE_TEST_CACHE_PAGES": "16", "LIBDQLITE_TEST_PART_PAGES": "1"}).run(size("kills", 100))


@pytest.mark.soak
def test_kills_with_ballast_beyond_the_budget(cluster, c_host, chance, size):
    ledger, mib = Ledger(cluster, [c_host], chance, {"LIBDQLITE_MEMORY_MIB": "16"}), size("ballast", 1024)
    ledger.node.timeout = 120
    client = ledger.start("ballast")
    client.execute("CREATE TABLE t(a)")
    for _ in range(mib):
        client.execute("INSERT INTO t VALUES(randomblob(1 << 20))")
    ledger.node.kill()
    ledger.run(size("kills", 50))
    assert ledger.start("ballast").query("SELECT sum(length(substr(a, -1))) FROM t") == [[mib]]


@pytest.mark.shipped
def test_a_lost_end_of_the_log_is_noticed(cluster, c_host, chance):
    """The control: as if commits had been acknowledged before their sync."""
    ledger = Ledger(cluster, [c_host], chance)

    def forget_half():
        for segment in ledger.node.directory.glob("open-*"):
            data = segment.read_bytes()
            segment.write_bytes(data[: len(data.rstrip(b"\0")) // 2].ljust(len(data), b"\0"))

    with pytest.raises((AssertionError, Failure), match="was acknowledged|FAILED start"):
        ledger.run(200, forget_half)
