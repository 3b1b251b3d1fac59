"""Loads into a cluster with a member of the C library, which cannot restart with a database that fails PRAGMA quick_check."""

import sqlite3
from contextlib import closing


COLUMNS = {"collation": "COLLATE LOCALIZED", "function": "CHECK (is_valid(name))", "constraint": "CHECK (length(name) > 5)"}


def create(path, column):
    with closing(sqlite3.connect(path)) as database:
        database.create_collation("LOCALIZED", lambda a, b: (a > b) - (a < b))
        database.create_function("is_valid", 1, bool, deterministic=True)
        database.executescript(f"PRAGMA ignore_check_constraints = ON; CREATE TABLE t(name TEXT {column} UNIQUE); INSERT INTO t VALUES('Ada')")
    return path


def test_a_file_that_would_stop_a_c_member_is_refused_before_anything_changes(cluster, c_library, folder):
    (leader,) = cluster.grow(1, "--voters=1")
    files = {name: create(folder / name, column) for name, column in COLUMNS.items()}

    def load(*words):
        done = cluster.run("load", *words, on=leader)
        return done.returncode, done.stderr

    member = cluster.join(cluster.new(host=c_library), None)
    assert load("plain", create(folder / "plain", "COLLATE NOCASE")) == (0, "")
    for name, file in files.items():
        status, error = load(name, file)
        assert status == 1 and "C library" in error and member.address in error, error
        assert cluster.query("SELECT * FROM sqlite_master", name) == []
        assert load("--no-quick-check", name, file) == (0, "")
        # The manual's check before a return to the C library.
        assert "ok" not in cluster.run("sql", name, "PRAGMA quick_check", on=leader).stdout.split()
    member.kill()
    status, warning = load("silent", files["collation"])
    assert status == 0 and "C library" in warning and member.address in warning, warning
    cluster.remove(member)
    cluster.grow(1, "--voters=1")
    assert load("without-c", files["collation"]) == (0, "")


def test_a_check_of_nothing_fails_under_a_c_leader(cluster, c_library):
    cluster.grow(1, host=c_library)
    cluster.execute("CREATE TABLE t(a)", database="db.bin")
    sound, missing = (cluster.run("sql", name, "PRAGMA quick_check") for name in ("db.bin", "app"))
    assert (sound.returncode, sound.stderr, sound.stdout.split()[-1:]) == (0, "", ["ok"])
    assert (missing.returncode, missing.stdout) == (1, "")
    assert "the database app is empty or does not exist" in missing.stderr
