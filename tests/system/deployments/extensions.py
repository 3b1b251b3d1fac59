"""`--extension`, with sqlite-vec from PyPI."""

import shutil
import subprocess
import sys
from pathlib import Path

from deployment import Deployment, expect, expect_failure
from harness import ROOT, Servers, free_address, skip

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


def vectors_survive_a_failover_and_a_restore(site: Deployment) -> None:
    if not (original := fetch_sqlite_vec()):
        skip("SQLite extensions", "pip cannot install sqlite-vec")
        return
    program, folder = site.program, site.folder
    file = Path(shutil.copy(original, folder))
    with Servers(program, folder, "--extension", str(file), "--defensive") as servers:
        servers.grow(3)
        every, first = ",".join(servers.addresses), servers.leader()
        site.sql(every, SCHEMA)
        expect_failure(program.run("sql", "--servers", every, "app", f"SELECT load_extension('{file}')"), "not authorized")
        file.unlink()
        servers.nodes[first].kill()
        expect(site.sql(every, NEAREST), ["2", "3"], "after a failover, without the file")
        site.sql(every, "INSERT INTO v(rowid, e) VALUES(4, '[6,6]'); UPDATE v SET e = '[6,7]' WHERE rowid = 1")
        program.require("backup", "--servers", every, "--all", folder / "backup")

        data = folder / f"node{servers.addresses.index(first)}"
        expect_failure(program.run("--data", data), f"cannot load {file}")
        file.write_bytes(original.read_bytes() + b"another build")
        for options, found in (([], "vec0/"), (["--extension", "off"], "none")):
            with program.serve(data, first, *options):
                expect_failure(program.run("status", "--servers", every), f"{first} has other extensions than the leader: {found}")
    check_copies(site, original)


def check_copies(site: Deployment, file: Path) -> None:
    """No command gets the extension."""
    program, data, address, exported = site.program, site.folder / "restored", free_address(), site.folder / "app.db"
    program.require("restore", "--new", data, "--address", address, site.folder / "backup")
    program.require("check", data)
    program.require("export", "--from", data, "app", exported)
    permanent = compile_extension(site, "permanent", 256)
    with program.serve(data, address, "--extension", str(permanent), "--extension", str(file.with_suffix(""))):
        program.require("load", "--servers", address, "loaded", exported)
        site.sql(address, program.require("sql", "--servers", address, "app", ".dump"), "dumped")
        for database in ("app", "loaded", "dumped"):
            expect(site.sql(address, NEAREST, database), ["4", "1"], database)
            expect(site.sql(address, "INSERT INTO t VALUES('[1,2]'); VACUUM; PRAGMA integrity_check", database), ["ok"], database)


def compile_extension(site: Deployment, name: str, code: int) -> Path:
    """One whose entry point only returns this code."""
    source, file = f"int sqlite3_extension_init(void *db, char **error, void *api) {{ return {code}; }}", site.folder / f"{name}.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", file], input=source, text=True, check=True)
    return file


def a_file_that_does_not_load_stops_the_start(site: Deployment) -> None:
    data, text = site.folder / "data", site.folder / "text.so"
    text.write_text("no code\n" * 99)
    reasons = {site.folder / "missing": "No such file", site.folder: "regular file", text: "ELF", site.dist / "libdqlite.so.0": "sqlite3_dqlite_init"}
    reasons[compile_extension(site, "failing", 23)] = "failing failed to initialise: authorization denied"
    for file, reason in reasons.items():
        expect_failure(site.program.run("--data", data, "--address", free_address(), "--new-cluster", "--extension", file), reason)
        expect(data.exists(), False, "a data directory")


SCENARIOS = [vectors_survive_a_failover_and_a_restore, a_file_that_does_not_load_stops_the_start]
