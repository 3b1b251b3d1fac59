"""The ways to install the build under test."""

import os
import re
import shlex

import pytest
from builds.checkout import Checkout
from builds.trials import output, try_archive, try_library, try_server
from harness import ROOT, require
from harness.tools import TARGET

pytestmark = pytest.mark.full


@pytest.fixture
def built(dist, folder):
    """The project, in which make has no Cargo and so installs `dist` as it is."""
    checkout = Checkout(ROOT)
    checkout.environment.update(CARGO="false", DIST=os.path.relpath(dist, ROOT), folder=folder)
    return checkout


def test_a_stripped_installation_under_any_prefix_and_umask(built, dist, folder):
    prefix = built.environment["PREFIX"] = folder / "R&D tools"
    built.run("umask 077; make install-strip install-programs")
    for path in prefix, *prefix.rglob("*"):
        is_executable = path.is_dir() or path.parent.name == "bin" or ".so" in path.suffixes
        assert path.stat().st_mode & 0o777 == (0o755 if is_executable else 0o644), path
    assert ".symtab" in output("readelf", "--sections", dist / "libdqlite.so")
    for path in prefix / "bin/dqlite-node", *prefix.glob("lib/*.so"):
        assert ".symtab" not in output("readelf", "--sections", path)
    flags = built.run("pkg-config --cflags --libs dqlite", PKG_CONFIG_PATH=prefix / "lib/pkgconfig")
    assert {f"-I{prefix}/include", f"-L{prefix}/lib"} < set(shlex.split(flags))

    try_library(prefix / "lib", folder, prefix / "include")
    try_archive(prefix / "lib", folder)
    try_server(prefix / "bin/dqlite-node", folder)
    built.run('PATH="$PREFIX/bin:$PATH" debian/tests/server; debian/tests/loadable "$PREFIX/lib"')
    assert built.run('make -s uninstall; find "$PREFIX" ! -type d') == ""


def test_cowsql_can_be_left_out(built, folder):
    built.run('make install COWSQL=no DESTDIR="$folder/root" prefix=/usr libdir=/usr/lib64 includedir=/inc bindir=/bin mandir=/man')
    root = folder / "root"
    assert not list(root.rglob("*cowsql*")) and (root / "bin/dqlite-run").exists() and (root / "man/man1/dqlite-run.1").exists()
    try_library(root / "usr/lib64", folder, root / "inc")


@pytest.mark.parametrize("order", [("theirs", "ours"), ("ours", "theirs")], ids="-".join)
def test_a_library_that_the_loader_prefers_is_named(built, folder, order):
    (folder / "ld.so.conf").write_text("".join(f"{folder / name}/lib\n" for name in order))
    built.run('mkdir -p "$folder/theirs/lib"; cc -shared -x c /dev/null -o "$folder/theirs/lib/libdqlite.so.0"')
    said = built.run('make install-libraries COWSQL=no PREFIX="$folder/ours" LDCONFIG="ldconfig -f $folder/ld.so.conf"')
    assert re.findall(r"programs will load (\S+)", said) == ([f"{folder}/theirs/lib/libdqlite.so.0"] if order[0] == "theirs" else [])


def test_plain_cargo_writes_the_libraries(folder):
    """The build of the Rust tests selects the same packages as `cargo build`."""
    try_library(TARGET / "debug", folder)
    try_archive(TARGET / "debug", folder)


def test_the_archive_links_with_safe_folding(dist, folder):
    require("ld.lld")
    try_archive(dist, folder, "-fuse-ld=lld", "-Wl,--icf=safe,--fatal-warnings")


def test_the_manuals_steps_for_lxd_and_snaps(built, folder):
    section = (ROOT / "docs/start/install.md").read_text().partition("### LXD")[2]
    deps, snap = re.findall(r"```sh\n(.*?)```", section, re.S)[:2]
    built.run(f'{deps}cc $CGO_CFLAGS tools/host.c -o "$folder/lxd" $CGO_LDFLAGS -ldqlite; ldd "$folder/lxd" | grep -F "$folder/go"', HOME=folder)
    try_library(folder / "go/deps/dqlite/.libs", folder, folder / "go/deps/dqlite/include")
    built.run(snap, CRAFT_PART_INSTALL=folder / "part")
    try_library(folder / "part/lib", folder, folder / "part/include")
