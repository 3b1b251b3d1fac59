"""What the VFS relies on and SQLite does not promise, on the system's SQLite and on the oldest and newest supported ones."""

import re
import runpy
import sqlite3
import sys

import pytest
from harness import ROOT, require
from programs.support import HERE


@pytest.mark.parametrize("which", ["system", "oldest", "newest"])
def test_sqlite_behaves_as_the_vfs_assumes(cluster, programs, online, which):
    release, environment = sqlite3.sqlite_version, {}
    if which != "system":
        require("micromamba")
        release = re.search(rf"ORACLE_{which.upper()} := (\S+)", (ROOT / "mk/oracle.mk").read_text())[1]
        with online():
            folder, _ = runpy.run_path(str(ROOT / "tests/system/sqlite-releases"))["install"](release)
        environment = {"LD_PRELOAD": f"{programs.vfs} {folder}/libsqlite3.so.0"}
    cluster.grow(1, "--pages", "write")
    stubs = programs.stub("exact"), programs.stub("provisional", "?provisional")
    done = programs.run(sys.executable, HERE / "assumptions.py", *stubs, **environment)
    assert (done.returncode, done.stdout.strip()) == (0, release), done.stderr
