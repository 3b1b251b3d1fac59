"""What every build must pass: its node writes a row, and reads it after a restart."""

import subprocess
import tempfile
from pathlib import Path

from harness import ROOT, Cluster, Library, NodeProgram

ROW = [7, 1.5, "text", b"\0blob", None]


def output(*command, **options):
    return subprocess.check_output(command, text=True, timeout=600, **options)


def keeps_a_row(host, folder, nodes=1, **setup):
    with Cluster(host, folder=Path(tempfile.mkdtemp(dir=folder))) as cluster:
        members = cluster.grow(nodes, **setup)
        cluster.execute("CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY, b, c, d, e)")
        cluster.execute("INSERT OR IGNORE INTO t VALUES(?, ?, ?, ?, ?)", ROW)
        cluster.kill(*members)
        for node in members:
            cluster.start(node, wait=False)
        for node in members:
            cluster.wait_until_ready(node)
        assert cluster.query("SELECT * FROM t") == [ROW]


def try_server(program, folder):
    keeps_a_row(NodeProgram([program], {"TMPDIR": str(folder)}, folder), folder)


def try_library(libdir, folder, headers=ROOT / "include", compiler=("cc",), link=("-ldqlite",), wrapper=()):
    """Links C programs with `-L libdir`, and runs them with that folder in LD_LIBRARY_PATH."""
    shared = libdir / "libdqlite.so"
    section = output("readelf", "--dynamic", shared, env={"LC_ALL": "C"})
    assert "soname: [libdqlite.so.0]" in section and "NOW" in section and "NODELETE" in section
    assert (libdir / "libdqlite.so.0").samefile(shared)
    exports = {line.split()[0] for line in output("nm", "--dynamic", "--defined-only", "--format=posix", shared).splitlines()}
    # musl's start files export these two from every library.
    assert exports - {"_init", "_fini"} == set((ROOT / "include/symbols.txt").read_text().split())

    for source in ROOT / "tools/host.c", ROOT / "ffi-tests/panic.c":
        output(*compiler, "-D_GNU_SOURCE", f"-I{headers}", "-o", folder / source.stem, source, f"-L{libdir}", *link)
    output("env", f"LD_LIBRARY_PATH={libdir}", *wrapper, folder / "panic")
    keeps_a_row(Library(str(libdir), folder, program=folder / "host"), folder, wrapper=wrapper)


def try_archive(libdir, folder, *options):
    try_library(libdir, folder, link=[*options, "-l:libdqlite.a", "-lsqlite3", "-lpthread", "-ldl", "-lm"])
