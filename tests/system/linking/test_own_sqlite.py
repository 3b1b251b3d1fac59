"""Hosts with SQLite compiled in, which export only the functions that the library imported when they were linked.

The files in `imports` are the output of `nm --dynamic --undefined-only` for released libraries, reduced to SQLite's names.
"""

import re
import subprocess
from pathlib import Path

import pytest
from builds.trials import keeps_a_row, output
from harness import ROOT, Library, free_address, require

pytestmark = [pytest.mark.check, pytest.mark.full, pytest.mark.shipped]

IMPORTS = {path.stem: set(path.read_text().split()) for path in sorted(Path(__file__).with_name("imports").glob("*.txt"))}
LAST = "release-11"
LINKERS = ["bfd", "gold", "lld", "mold"]


def imports_of(dist):
    return set(re.findall(r"sqlite3_\w+", output("nm", "--dynamic", "--undefined-only", dist / "libdqlite.so")))


@pytest.fixture
def link(dist, folder):
    def host(*options):
        output("cc", "-o", folder / "host", ROOT / "tools/host.c", f"-I{ROOT}/include", f"-L{dist}", "-ldqlite", *options, "-lm")
        return Library(str(dist), folder, program=folder / "host")

    return host


@pytest.fixture
def exporting(link, folder):
    def host(names):
        (folder / "exports").write_text(f"{{ global: {'; '.join(names)}; local: *; }};")
        return link("-rdynamic", f"-Wl,--version-script={folder}/exports", "-Wl,--whole-archive", "-l:libsqlite3.a", "-Wl,--no-whole-archive")

    return host


@pytest.fixture
def trap(dist, folder):
    """The variables for a libsqlite3.so.0 that aborts when it is called. A real one of the host's version would hide most wrong calls."""
    source = "".join(f"void {name}(void) {{ __builtin_abort(); }}\n" for name in imports_of(dist))
    source += 'const char *sqlite3_sourceid(void) { return "another"; }\n'
    output("cc", "-shared", "-fPIC", "-Wl,-soname,libsqlite3.so.0", "-o", folder / "trap.so", "-x", "c", "-", input=source)
    return {"LD_PRELOAD": str(folder / "trap.so")}


def test_the_imports_are_those_of_the_last_release_and_each_is_checked(dist):
    """With a further import, hosts would have to be linked again. Dropping one would break the way back."""
    checked = re.search(r"with_names! \{\n(.*?)\}", (ROOT / "src/sqlite/imports.rs").read_text(), re.DOTALL)[1]
    assert imports_of(dist) == IMPORTS[LAST] == set(checked.split())


def test_a_host_of_the_last_release_runs_on_its_own_sqlite(exporting, trap, folder):
    keeps_a_row(exporting(IMPORTS[LAST]), folder, environment=trap)


@pytest.mark.parametrize("library", sorted(IMPORTS.keys() - {LAST}))
def test_a_host_of_another_library_is_told_to_link_again(exporting, trap, dist, folder, library):
    exporting(IMPORTS[library])
    assert "link the program again" in refusal(trap, dist, folder)


@pytest.mark.parametrize("function", ["sqlite3_progress_handler", "sqlite3_set_authorizer", "sqlite3_column_decltype", "sqlite3_txn_state"])
def test_a_host_whose_sqlite_was_built_without_a_function_is_told_its_name(exporting, trap, dist, folder, function):
    exporting(imports_of(dist) - {function})
    assert f"does not export {function}," in refusal(trap, dist, folder)


def refusal(trap, dist, folder):
    (folder / "data").mkdir()
    command, variables = [folder / "host", "1", free_address(), folder / "data"], {**trap, "LD_LIBRARY_PATH": str(dist)}
    done = subprocess.run(command, env=variables, input="", capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and not list((folder / "data").iterdir())
    return done.stdout


@pytest.mark.parametrize("linker", LINKERS)
def test_linking_again_is_enough(link, trap, folder, linker):
    require(f"ld.{linker}")
    keeps_a_row(link(f"-fuse-ld={linker}", "-Wl,--whole-archive", "-l:libsqlite3.a", "-Wl,--no-whole-archive"), folder, environment=trap)


@pytest.mark.parametrize("function", ["sqlite3_prepare_v3", "sqlite3_errmsg"])
@pytest.mark.parametrize("place", ["preloaded", "program", "plt"])
def test_a_function_that_only_forwards_is_no_second_sqlite(link, folder, place, function):
    source = folder / "forward.c"
    if place == "plt":
        source.write_text(f"void {function}(void); void *address(void) {{ return {function}; }}")
    else:
        parameters = ", ".join(f"long {name}" for name in "abcdef")
        call = f'((long (*)({parameters}))dlsym(RTLD_NEXT, "{function}"))(a, b, c, d, e, f)'
        source.write_text(f"#define _GNU_SOURCE\n#include <dlfcn.h>\nlong {function}({parameters}) {{ return {call}; }}")
    if place == "preloaded":
        output("cc", "-shared", "-fPIC", "-o", folder / "forward.so", source, "-Wl,--no-as-needed", "-lsqlite3")
        keeps_a_row(link(), folder, environment={"LD_PRELOAD": str(folder / "forward.so")})
    else:
        keeps_a_row(link(source, "-fno-pie", "-no-pie", "-lsqlite3"), folder)


def test_a_host_under_dqlite_run_is_not_refused(link, dist, folder):
    keeps_a_row(link(), folder, wrapper=[str(dist / "dqlite-run")])
