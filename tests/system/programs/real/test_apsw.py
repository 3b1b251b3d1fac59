"""APSW's own tests, with each database in the cluster."""

import json
from pathlib import Path

import pytest
from programs.support import prepare

# Debian's Python has the APSW that uses the system's SQLite. The one on PyPI has a copy of its own.
PYTHON = "/usr/bin/python3"
RUNNER = str(Path(__file__).with_name("apsw_runner.py"))
SECONDS_MAX = 3600

# Tests that pass on files and fail here: a part of the failure's text, and the reason. The manual lists these differences.
READERS = ("Transaction was not rolled back", "expects a reader to block a writer")
SCRAMBLED = ("file is not a database", "has a VFS that scrambles pages, and compares the bytes of files")
EXPECTED = {
    "AutovacuumPages": ("nFreePages >= 2", "needs pages of 512 bytes"),
    "Issue98": READERS,
    "Issue106": READERS,
    "Serialize": ("None != b'SQLite format 3", "expects a new database to have no page"),
    "VFS": SCRAMBLED,
    "VFSWithWAL": SCRAMBLED,
    "WAL": ("ZeroDivisionError not raised", "expects the WAL hook to be called"),
    "zzFaultInjection": ("No such file or directory: 'testdb2-journal'", "copies the journal's file, and the journal is in memory"),
}


def run_tests(spawn, folder, *launcher, url="files", tests=()):
    folder.mkdir()
    assert spawn(folder, *launcher, PYTHON, "-B", RUNNER, "results.json", url, *tests).wait(SECONDS_MAX) == 0
    return json.loads((folder / "results.json").read_text())


@pytest.mark.soak
@pytest.mark.lasts(600)
def test_the_suite_of_apsw(three, programs, spawn, folder):
    prepare(PYTHON, "-c", "import apsw.tests")
    results = run_tests(spawn, folder / "cluster", programs.launcher, url=three.url("apsw"))
    ran, failed = set(results["ran"]), results["failed"]
    # What fails on files too says nothing about the cluster.
    broken = set(run_tests(spawn, folder / "files", tests=sorted(failed))["failed"]) if failed else set()
    problems = [f"{name} opened no database of the cluster" for name in sorted(ran - set(results["in_cluster"]))]
    problems += [f"{name} opened a local database" for name in sorted(set(results["local"]) & ran)]
    problems += [f"{name} passes, and is listed as failing" for name in sorted(ran & set(EXPECTED) - set(failed))]
    for name in sorted(set(failed) - broken):
        if name not in EXPECTED or EXPECTED[name][0] not in failed[name]:
            problems.append(f"{name} fails in the cluster only:\n{failed[name][-2000:]}")
    assert not problems, "\n".join(problems)
    for name in sorted(set(failed) - broken):
        print(f"   {name}: {EXPECTED[name][1]}")
    print(f"{results['versions']}: {len(ran) - len(failed)} of {len(ran)} tests pass; {len(broken)} fail on files too")


STACKED_VFS = """
import apsw, sys
class Passing(apsw.VFS):
    def xOpen(self, name, flags):
        return apsw.VFSFile("", name, flags)
vfs = Passing("passing", "")
print(*apsw.Connection(sys.argv[1], vfs="passing").execute("CREATE TABLE t (n); INSERT INTO t VALUES (7); SELECT n FROM t"))
"""


@pytest.mark.soak
@pytest.mark.parametrize("options", ["", "?provisional"], ids=["exact", "provisional"])
def test_a_vfs_on_top_may_copy_the_name_of_a_journal(three, programs, options):
    prepare(PYTHON, "-c", "import apsw")
    done = programs.run(PYTHON, "-c", STACKED_VFS, programs.stub("stacked", options), DQLITE_EAGER="1")
    assert (done.returncode, done.stdout) == (0, "(7,)\n"), done.stderr
