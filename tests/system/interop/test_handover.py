"""One data directory handed from library to library: what one wrote, the next reads back row by row, adds to, and hands on."""

import sqlite3

import pytest
from harness import retry

DATABASES = ("first", "second.db")
# With two databases and snapshots, 1.18.1 serves wrong rows, fails queries or aborts even after its own restart.
PARTNERS = [pytest.param("trixie", "log", marks=pytest.mark.check), *((release, storage) for release in ("bookworm", "sid") for storage in ("log", "snapshots"))]


class Model:
    """What must be in the databases: the same statements run in plain SQLite.

    Columns without a type: how a float becomes text differs between releases of SQLite.
    """

    def __init__(self, chance):
        self.random = chance
        self.plain = {name: sqlite3.connect(":memory:", isolation_level=None) for name in DATABASES}
        self.tables = {name: 0 for name in DATABASES}

    def value(self):
        r = self.random
        return r.choice((None, r.randrange(-1 << 62, 1 << 62), r.random() * 1e9, "text " + chr(0x3b1 + r.randrange(24)) * r.randrange(40), b"",
                         r.randbytes(r.randrange(200)), r.randbytes(r.randrange(20000)) if r.random() < 0.2 else 7))

    def transaction(self, name):
        """The statements of one transaction: usually one, autocommitted."""
        r = self.random
        tables = self.tables[name]
        if tables == 0 or r.random() < 0.04:
            self.tables[name] += 1
            return [(f"CREATE TABLE t{tables}(id INTEGER PRIMARY KEY, a, b, c)", []), (f"CREATE INDEX i{tables} ON t{tables}(b)", [])]
        table = f"t{r.randrange(tables)}"
        kind = r.random()
        if kind < 0.6:
            return [(f"INSERT INTO {table}(a, b, c) VALUES(?, ?, ?)", [self.value(), self.value(), self.value()]) for _ in range(r.choice((1, 1, 4)))]
        if kind < 0.8:
            return [(f"UPDATE {table} SET a = ? WHERE id % 7 = ?", [self.value(), r.randrange(7)])]
        if kind < 0.97:
            return [(f"DELETE FROM {table} WHERE id % 11 = ?", [r.randrange(11)])]
        return [(f"DELETE FROM {table}", [])]

    def tell(self, name):
        """The whole content, in order: schema, then all rows with their types."""
        yield "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name"
        for number in range(self.tables[name]):
            yield f"SELECT id, typeof(a), a, typeof(b), b, typeof(c), c FROM t{number} ORDER BY id"


def write(client, model, name):
    statements = model.transaction(name)
    for sql, parameters in [("BEGIN", []), *statements, ("COMMIT", [])] if len(statements) > 1 else statements:
        client.execute(sql, parameters)
        model.plain[name].execute(sql, parameters)


def compare(client, model, name):
    for sql in model.tell(name):
        assert client.query(sql) == [list(row) for row in model.plain[name].execute(sql)], f"{name}: {sql}"
    assert client.query("PRAGMA integrity_check") == [["ok"]]


def read_and_write(node, model, name, transactions):
    client = retry("a leader", lambda: node.open(name))
    compare(client, model, name)
    for _ in range(transactions):
        write(client, model, name)
    compare(client, model, name)
    client.close()


def has_marks(segment):
    """Whether its first entry header uses the bytes that C leaves unused."""
    with segment.open("rb") as file:
        return any(file.read(48)[33:36])


@pytest.mark.shipped
@pytest.mark.on_disk
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("first", [0, 1], ids=["ours_first", "c_first"])
@pytest.mark.parametrize(("release", "storage"), PARTNERS)
def test_handover(cluster, libraries, chance, size, release, storage, first, end):
    node = cluster.new(*(["snapshot=8,16"] if storage == "snapshots" else []))
    model, had_snapshot = Model(chance), False
    for turn in range(first, first + size("rounds", 5)):
        host = libraries(release if turn % 2 else "ours")
        print("turn on", host.name)
        cluster.start(node, host=host)
        for name in DATABASES:
            read_and_write(node, model, name, size("transactions", 40))
        getattr(node, end)()
        # This shows that the C library does not mind the marks.
        assert host.is_c or any(map(has_marks, [*node.directory.glob("open-*"), *node.directory.glob("0*")]))
        had_snapshot |= any(node.directory.glob("snapshot-*.meta"))
    assert had_snapshot or storage == "log"
