"""`--extension`, with sqlite-vec from PyPI."""

import shutil
import subprocess
import sys
from pathlib import Path

from harness import ROOT, Missing, free_address

VERSION = "0.1.9"
SCHEMA = """
CREATE VIRTUAL TABLE v USING vec0(e float[2]);
INSERT INTO v(rowid, e) VALUES(1, '[1,1]'), (2, '[5,5]'), (3, '[9,9]');
BEGIN; DELETE FROM v WHERE rowid = 2; INSERT INTO v(rowid, e) VALUES(9, '[6,6]'); ROLLBACK;
CREATE TABLE t(e CHECK(vec_length(e) = 2), size AS (vec_length(e)));
CREATE INDEX distance ON t(vec_distance_l2(e, '[0,0]'));
INSERT INTO t VALUES('[3,4]');
"""
NEAREST = "SELECT rowid FROM v WHERE e MATCH '[6,6]' AND k = 2 ORDER BY distance"


def fetch_sqlite_vec() -> Path | None:
    venv = ROOT / f"target/tools/sqlite-vec-{VERSION}"
    pattern = "lib/*/site-packages/sqlite_vec/vec0.so"
    if not any(venv.glob(pattern)) and subprocess.call([sys.executable, "-m", "venv", venv]) == 0:
        subprocess.call([venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", f"sqlite-vec=={VERSION}"])
    return next(venv.glob(pattern), None)


def test_vectors_survive_a_failover_and_a_restore(cluster, online) -> None:
    with online():
        original = fetch_sqlite_vec()
    if not original:
        raise Missing("pip cannot install sqlite-vec")
    program, folder = cluster.program, cluster.folder
    file = Path(shutil.copy(original, folder))
    cluster.grow(3, "--extension", str(file), "--defensive")
    cluster.wait_until_healthy()
    every, leader = cluster.servers(), cluster.leader()
    cluster.program.sql(every, SCHEMA)
    program.refuse("not authorized", "sql", "--servers", every, "app", f"SELECT load_extension('{file}')")
    file.unlink()
    leader.kill()
    assert cluster.program.sql(every, NEAREST) == ["2", "3"], "after a failover, without the file"
    cluster.program.sql(every, "INSERT INTO v(rowid, e) VALUES(4, '[6,6]'); UPDATE v SET e = '[6,7]' WHERE rowid = 1")
    program.require("backup", "--servers", every, "--all", folder / "backup")

    data, first = leader.directory, leader.address
    program.refuse(f"cannot load {file}", "--data", data)
    file.write_bytes(original.read_bytes() + b"another build")
    for options, found in (([], "vec0/"), (["--extension", "off"], "none")):
        with program.serve(data, first, *options):
            program.refuse(f"{first} has other extensions than the leader: {found}", "status", "--servers", every)
    check_copies(cluster, original)


def check_copies(cluster, file: Path) -> None:
    """No command gets the extension."""
    program, data, address, exported = cluster.program, cluster.folder / "restored", free_address(), cluster.folder / "app.db"
    program.require("restore", "--new", data, "--address", address, cluster.folder / "backup")
    program.require("check", data)
    program.require("export", "--from", data, "app", exported)
    permanent = compile_extension(cluster, "permanent", 256)
    with program.serve(data, address, "--extension", str(permanent), "--extension", str(file.with_suffix(""))):
        program.require("load", "--servers", address, "loaded", exported)
        cluster.program.sql(address, program.require("sql", "--servers", address, "app", ".dump"), "dumped")
        for database in ("app", "loaded", "dumped"):
            assert cluster.program.sql(address, NEAREST, database) == ["4", "1"], database
            assert cluster.program.sql(address, "INSERT INTO t VALUES('[1,2]'); VACUUM; PRAGMA integrity_check", database) == ["ok"], database


def compile_extension(cluster, name: str, code: int) -> Path:
    """One whose entry point only returns this code."""
    source, file = f"int sqlite3_extension_init(void *db, char **error, void *api) {{ return {code}; }}", cluster.folder / f"{name}.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", file], input=source, text=True, check=True)
    return file


def test_a_file_that_does_not_load_stops_the_start(cluster, dist) -> None:
    data, text = cluster.folder / "data", cluster.folder / "text.so"
    text.write_text("no code\n" * 99)
    reasons = {cluster.folder / "missing": "No such file", cluster.folder: "regular file", text: "ELF", dist / "libdqlite.so.0": "sqlite3_dqlite_init"}
    reasons[compile_extension(cluster, "failing", 23)] = "failing failed to initialise: authorization denied"
    for file, reason in reasons.items():
        cluster.program.refuse(reason, "--data", data, "--address", free_address(), "--new-cluster", "--extension", file)
        assert not data.exists(), "a data directory"
