"""The server's stand-in for sqlite3_changes64, with each linker and each kind of SQLite."""

import pytest
from builds.trials import output
from harness import ROOT, require

pytestmark = pytest.mark.full

SQLITES = {
    "old": "int sqlite3_changes(void *db) { return 7; }",
    "new": "long long sqlite3_changes64(void *db) { return 7; } int sqlite3_changes(void *db) { return sqlite3_changes64(db); }",
}
PROGRAM = '#include <stdio.h>\nlong long sqlite3_changes64(void *); int sqlite3_changes(void *);\nint main(void) { printf("%lld %d", @); }'


@pytest.mark.parametrize("linker", ["bfd", "gold", "lld", "mold"])
def test_sqlite_never_calls_the_stand_in(folder, linker):
    require(f"ld.{linker}")
    (folder / "main.c").write_text(PROGRAM.replace("@", "sqlite3_changes64(0), sqlite3_changes(0)"))
    for name, source in SQLITES.items():
        output("sh", "-ec", f"cc -fPIC -c -x c - -o {name}.o; cc -shared {name}.o -o {name}.so; ar rc {name}.a {name}.o", input=source, cwd=folder)
        for library in f"{name}.so", f"{name}.a":
            output("cc", f"-fuse-ld={linker}", "main.c", folder / library, ROOT / "crates/dqlite-node/src/sqlite/old_releases.c", cwd=folder)
            assert output(folder / "a.out") == "7 7", library
