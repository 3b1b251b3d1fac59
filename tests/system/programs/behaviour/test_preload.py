"""The preloaded library reaches programs that look SQLite up, and does no harm to others."""

import os
import shutil
import sys
from pathlib import Path

from programs.behaviour.support import Case

HERE = Path(__file__).parent
CC = os.environ.get("CC", "cc")


class Preload(Case):
    def test_a_program_with_its_own_vfs_or_extension_runs_as_without_the_library(self):
        self.finish(self.start(CC, "-o", "ordinary", HERE / "ordinary.c", "-lsqlite3", "-ldl"))
        for part in ["vfs", "extension"]:
            self.assertEqual(self.finish(self.start(self.launcher, "./ordinary", part)), self.finish(self.start("./ordinary", part)))

    def test_a_vfs_on_top_that_hides_commits_cannot_write(self):
        self.finish(self.start(CC, "-o", "shim", HERE / "shim.c", "-lsqlite3"))
        for mode, said, reason, tables in [("drops", "disk I/O error", "xFileControl", []), ("passes", "not an error", "^$", [["t"]])]:
            out, err = self.finish(self.start(self.launcher, "./shim", self.stub(), mode))
            self.assertEqual((out, self.client().query("SELECT name FROM sqlite_master")), (said, tables))
            self.assertRegex(err, reason)

    def test_dlsym_still_knows_its_caller(self):
        (self.folder / "next.c").write_text(
            '#define _GNU_SOURCE\n#include <dlfcn.h>\nint getpid(void) { return 7; }\n'
            'int finds_next(void) { void *next = dlsym(RTLD_NEXT, "getpid"); return next && ((int (*)(void))next)() != 7; }\n'
        )
        (self.folder / "main.c").write_text("int finds_next(void);\nint main(void) { return !finds_next(); }\n")
        self.finish(self.start(CC, "-shared", "-fPIC", "-o", "libnext.so", "next.c", "-ldl"))
        self.finish(self.start(CC, "-o", "main", "main.c", "./libnext.so"))
        self.finish(self.start(self.launcher, "./main"))

    def test_a_program_that_loads_sqlite_itself_can_configure_it_and_opens_stubs(self):
        code = """
import ctypes, sys
sqlite, db = ctypes.CDLL("libsqlite3.so.0"), ctypes.c_void_p()
name, function = sys.argv[1:]
arguments = [name.encode("utf-16-le") + bytes(2) if function.endswith("16") else name.encode(), ctypes.byref(db), 6, None]
opens = getattr(sqlite, function)
print(sqlite.sqlite3_config(3), opens(*arguments), sqlite.sqlite3_exec(db, b"SELECT * FROM t", None, None, None))
print(hasattr(sqlite, "sqlite3_open_v9"), hasattr(ctypes.CDLL("libm.so.6"), function))
"""
        self.client().execute("CREATE TABLE t(a)")
        for function in ["sqlite3_open", "sqlite3_open16", "sqlite3_open_v2"]:
            said = self.finish(self.start(self.launcher, sys.executable, "-c", code, self.stub(), function))
            self.assertEqual(said, ("0 0 0\nFalse False", ""))

    def test_a_static_program_runs_with_a_warning(self):
        (self.folder / "main.c").write_text("int main(void) { return 0; }\n")
        compiler = self.start(CC, "-static", "-o", "main", "main.c")
        compiler.communicate()
        if compiler.returncode:
            self.skipTest("there is no static C library")
        self.assertIn("linked statically", self.finish(self.start(self.launcher, "./main"))[1])
        self.assertEqual(self.finish(self.start(self.launcher, "env", "true")), ("", ""))

    def test_a_setuid_program_runs_with_a_warning(self):
        program = shutil.copy(shutil.which("true"), self.folder)
        os.chmod(program, 0o4755)
        self.assertEqual(self.finish(self.start(self.launcher, program)), ("", ""), "its owner runs it")
        try:
            os.chown(program, 65534, -1)
        except OSError:
            self.skipTest("only root can give a file away")
        os.chmod(program, 0o4755)
        self.assertIn("setuid", self.finish(self.start(self.launcher, program))[1])
