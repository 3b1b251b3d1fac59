"""The decisions of the makefiles, with the real Cargo on a library of one function that tells how it was built."""

import os
import re
import shlex
import sys

import pytest
from builds.checkout import Checkout
from harness import ROOT

pytestmark = pytest.mark.full

MANIFEST = """
[workspace]
[package]
name = "dqlite-lib"
edition = "2024"
[lib]
name = "dqlite"
[features]
bundled = []
unwind = []
"""
TRAITS = {"flag": "flag", "compiler": "compiler", "debug": "debug_assertions", "abort": 'panic = "abort"', "bundled": 'feature = "bundled"'}
BITS = " | ".join(f"(cfg!({condition}) as i32) << {bit}" for bit, condition in enumerate(TRAITS.values()))
SOURCE = f'#![allow(unexpected_cfgs)]\n#[unsafe(no_mangle)] extern "C" fn dqlite_traits() -> i32 {{ {BITS} }}\n'
SOURCE += '#[cfg(all(feature = "unwind", panic = "abort"))] compile_error!("would end the host");\n'
INSTALL = 'make install-libraries PREFIX="$PWD/prefix"'


@pytest.fixture
def small(folder):
    checkout = Checkout(folder / "a checkout").copy("Makefile", "mk", "tools", "include", "pkgconfig")
    checkout.copy("crates/dqlite-formats/src/protocol.rs", "crates/dqlite-vfs/dqlite-run", "crates/dqlite-vfs/dqlite-run.1")
    checkout.write("Cargo.toml", MANIFEST)
    checkout.write("src/lib.rs", SOURCE)
    checkout.write("build.rs", 'fn main() { println!("cargo::rerun-if-changed=build.rs") }')
    checkout.write("src/ffi/cowsql.c", "int NAME;\n")
    checkout.run("cargo generate-lockfile --offline")
    return checkout


@pytest.fixture
def new_compiler(small):
    script = """#!/bin/sh\nif [ "$1" = -vV ]; then rustc -vV | sed '1s/$/ (new)/'; else exec rustc --cfg compiler "$@"; fi\n"""
    return {"RUSTC": small.write("new-rustc", script)}


def traits(checkout, libdir="dist"):
    bits = int(checkout.run(shlex.join([sys.executable, "-c", f"import ctypes; print(ctypes.CDLL('{libdir}/libdqlite.so.0').dqlite_traits())"])))
    return {name for bit, name in enumerate(TRAITS) if bits >> bit & 1}


def test_a_new_compiler_and_new_flags_rebuild_and_so_does_the_way_back(small, new_compiler):
    changes = {"compiler": new_compiler, "flag": {"RUSTFLAGS": "--cfg flag"}, "debug": {"CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS": "true"}}
    for name, variables in changes.items():
        small.run("make shared")
        assert traits(small) == set()
        small.run("make shared", **variables)
        assert traits(small) == {name}


def test_only_new_flags_for_c_link_again(small):
    assert "warning" not in small.run("make shared")
    times = "stat --format='%n %y' dist/*"
    assert small.run(times) == small.run(f"make shared >/dev/null 2>&1; {times}")
    assert " from_flags" in small.run("make shared; nm -D dist/libcowsql.so", CPPFLAGS="-DNAME=from_flags")
    assert "[$ORIGIN]" in small.run("""make shared "LDFLAGS=-Wl,-rpath,'\\$\\$ORIGIN'"; readelf -d dist/libdqlite.so""", CPPFLAGS="-DNAME=from_flags")


def test_cargos_configuration_may_move_its_output_but_not_make_panics_abort(small):
    small.run("make shared")
    host = small.run("rustc --print host-tuple").strip()
    settings = f'build = {{ target-dir = "../out put", target = "{host}", rustflags = ["--cfg=flag"] }}\nprofile.release.panic = "abort"\n'
    small.write(".cargo/config.toml", settings)
    assert "warning" not in small.run("make shared", CARGO_PROFILE_RELEASE_PANIC="abort")
    assert traits(small) == {"flag"} and (small.path / "../out put" / host).exists()
    small.refuse("would end the host", "make shared", RUSTFLAGS="-C panic=abort")


def test_an_installation_takes_an_explicit_build_without_cargo(small, new_compiler):
    small.run("make shared", **new_compiler)
    small.run(INSTALL, CARGO=small.write("../spy", "#!/bin/sh\ntouch called\n").resolve())
    assert traits(small, "prefix/lib") == {"compiler"} and not (small.path / "called").exists()


def test_an_installation_without_an_explicit_build_follows_the_compiler(small, new_compiler):
    small.refuse("cargo not found", INSTALL, CARGO="absent")
    assert not (small.path / "prefix").exists()
    small.run(INSTALL)
    small.run(INSTALL, **new_compiler)
    small.run(INSTALL, CARGO="false")
    assert traits(small, "prefix/lib") == {"compiler"}


@pytest.mark.parametrize("change", ["export SQLITE=bundled", """sed -i 's/feature = "bundled"/unix/' src/lib.rs"""])
def test_an_installation_rebuilds_what_is_outdated_or_warns(small, change):
    small.run("make shared")
    # File times are coarse.
    small.run("until [ now -nt dist/.build/shared.built ]; do touch now; done")
    assert "is installed as it is, although" in small.run(f"{change}; {INSTALL}", CARGO="false")
    assert traits(small, "prefix/lib") == set()
    small.run(f"{change}; {INSTALL}")
    assert traits(small, "prefix/lib") == {"bundled"}


def test_an_installation_rebuilds_for_another_compiler_or_after_another_build(small, new_compiler):
    small.run("make shared")
    assert small.run("rustc -V").strip() in small.run(INSTALL)
    small.run(f"{INSTALL} RUSTFLAGS='--cfg flag'", **new_compiler)
    assert traits(small, "prefix/lib") == {"compiler", "flag"}
    small.run(f"make shared; make dist/libdqlite.so.0.0.1 SQLITE=bundled; {INSTALL}")
    assert traits(small, "prefix/lib") == set()


def test_only_a_staged_installation_takes_a_cross_build_unasked(small):
    native_cargo = small.write("../cargo", '#!/bin/sh\nunset CARGO_BUILD_TARGET; RUSTFLAGS=--cfg=flag exec cargo "$@"\n').resolve()
    small.run("make shared", CARGO_BUILD_TARGET="sparc64-unknown-linux-gnu", CARGO=native_cargo)
    small.run("make install-libraries DESTDIR=stage")
    small.refuse("was built for another machine", INSTALL, CARGO="false")
    assert not (small.path / "prefix").exists()
    small.run(INSTALL)
    assert (traits(small, "stage/usr/local/lib"), traits(small, "prefix/lib")) == ({"flag"}, set())


@pytest.mark.parametrize("target", ["sparc64-unknown-linux-gnu", f"{os.uname().machine}-unknown-linux-musl"])
@pytest.mark.parametrize("goal", ["shared", "install-libraries DESTDIR=stage"])
def test_no_build_for_another_processor_or_c_library_replaces_the_installed_one(small, target, goal):
    native_cargo = small.write("../cargo", '#!/bin/sh\nunset CARGO_BUILD_TARGET; exec cargo "$@"\n').resolve()
    small.run(f"make {goal} CHECK_TOOLS=", CARGO_BUILD_TARGET=target, CARGO=native_cargo)
    small.refuse("was built for another machine", INSTALL, CARGO="false")


def test_the_compilers_own_target_is_this_machine_however_uname_spells_it(small):
    small.write("../bin/uname", f'#!/bin/sh\nif [ "$1" = -m ]; then echo armv7l; else exec {small.run("command -v uname").strip()} "$@"; fi\n')
    small.environment["PATH"] = f"{small.path.parent}/bin:{os.environ['PATH']}"
    small.run("make shared", CARGO_BUILD_TARGET=small.run("rustc --print host-tuple").strip())
    small.run(INSTALL, CARGO="false")
    assert traits(small, "prefix/lib") == set()


def test_an_installation_without_cargo_warns_of_what_an_earlier_one_has_built(small):
    small.run(f"{INSTALL} SQLITE=bundled")
    assert "although it was not built for 'system'" in small.run(INSTALL, CARGO="false")


def test_an_installation_follows_a_toolchain_in_cargos_arguments(small):
    # Stand-ins for rustup's proxies.
    rustc, cargo = (small.run(f"command -v {name}").strip() for name in ("rustc", "cargo"))
    small.write("../bin/rustc", f'#!/bin/sh\nif [ "$1" = +new ]; then echo rustc new; else exec {rustc} "$@"; fi\n')
    small.write("../bin/cargo", f'#!/bin/sh\nif [ "$1" = +new ]; then shift; export RUSTFLAGS=--cfg=compiler; fi\nexec {cargo} "$@"\n')
    small.environment["PATH"] = f"{small.path.parent}/bin:{os.environ['PATH']}"
    small.run(f"make shared; {INSTALL} CARGO='cargo +new'")
    assert traits(small, "prefix/lib") == {"compiler"}
    assert "as rustc new built it" in small.run(f"make shared CARGO='cargo +new'; {INSTALL}")


@pytest.mark.parametrize("variables", [{}, {"CARGO_BUILD_BUILD_DIR": "intermediate"}], ids=["usual", "build-dir"])
def test_cargo_keeps_the_link_with_the_soname(small, variables):
    small.write("build.rs", (ROOT / "crates/dqlite-capi/build.rs").read_text())
    small.write("Cargo.toml", MANIFEST.replace("[lib]", '[lib]\ncrate-type = ["cdylib"]'))
    small.environment.update(variables)
    for before in "cargo check", "rm target/debug/libdqlite.*", "rm -r target":
        small.run(f"{before}; cargo build")
        assert traits(small, "target/debug") == {"debug"}
    assert "Compiling" not in small.run("cargo check --quiet; cargo build")
    host = small.run("rustc --print host-tuple").strip()
    small.run(f"cargo build --release --target {host}")
    assert traits(small, f"target/{host}/release") == set()


def test_only_our_variables_choose_the_build(small):
    def plan(variables="", arguments=""):
        return small.run(f"{variables} make --dry-run install {arguments} 2>/dev/null")

    usual = plan()
    foreign = "DEBUG=0 DEBUG=false DEBUG=no DEBUG=app:web DEBUG= PROFILE=test PROFILE=/etc/profile PROFILE= SQLITE=/usr/bin/sqlite3 COWSQL=no"
    # Every name that the makefiles use and users may not set.
    used = set(re.findall(r"\$[({](\w\w+)[):]", "".join(path.read_text() for path in [ROOT / "Makefile", *ROOT.glob("mk/*.mk")])))
    documented = set(re.findall(r"`([A-Z_]+)[`=]", (ROOT / "docs/start/install.md").read_text()))
    internal = {name for name in used - documented if not name.startswith(("MAKE", "CARGO_", "DQLITE_", "PATH", "PKG_CONFIG_"))}
    assert {"FEATURES", "CROSS"} < internal
    for variables in *foreign.split(), " ".join(f"{name}=x" for name in sorted(internal | {"prefix", "libdir"})):
        assert plan(variables) == usual, variables
    assert plan(arguments="DEBUG=0") == usual
    assert plan("DEBUG=1") == plan("DEBUG=yes") == plan("PROFILE=dev") != usual
    for setting in "DEBUG=1 PROFILE=quick SQLITE=bundled PREFIX=/p PREFIX= LIBDIR=/l INCLUDEDIR=/i PKGCONFIGDIR=/c DESTDIR=/d DIST=d CC=c".split():
        assert plan(setting) == plan(arguments=setting) != usual, setting
    assert plan(arguments="prefix=/p libdir=/l includedir=/i") == plan(arguments="PREFIX=/p LIBDIR=/l INCLUDEDIR=/i")
    # A nested make inherits GNU's names from its caller's command line.
    assert plan(arguments="prefix=/usr PREFIX=/p") == plan(arguments="PREFIX=/p")
    for nested in "PREFIX=/p $(MAKE)", "$(MAKE) PREFIX=/p":
        small.write("outer.mk", f"install:\n\t@{nested} --no-print-directory install\n")
        assert plan(arguments="-f outer.mk prefix=/usr libdir=/l includedir=/i bindir=/b mandir=/m") == plan(arguments="-f outer.mk")
    assert "ignoring libdir" in small.run("make --dry-run -f outer.mk libdir=/l")
    assert plan("MAKELEVEL=1", "prefix=/p libdir=/l") == plan("MAKELEVEL=1", "PREFIX=/p LIBDIR=/l")
    assert plan(arguments="PREFIX=/p 'libdir=${exec_prefix}/lib64'") == plan(arguments="PREFIX=/p LIBDIR=/p/lib64")


def test_a_target_that_cannot_be_built_is_refused(small):
    small.refuse("use SYSTEM=macos", "make", CARGO_BUILD_TARGET="aarch64-apple-darwin")
    small.refuse("needs a compiler for musl", "make", CARGO_BUILD_TARGET="x86_64-unknown-linux-musl")
    small.refuse("give only one", "make ARCH=s390x", CARGO_BUILD_TARGET="aarch64-unknown-linux-gnu")
    small.refuse("chooses the target itself", "make static-musl", CARGO_BUILD_TARGET=f"{os.uname().machine}-unknown-linux-gnu")


def test_arch_chooses_the_tools_of_its_target_unless_the_caller_does(small):
    small.write("tools/cross", "#!/bin/sh\necho /cross\n")
    plan = "make --dry-run shared ARCH=s390x CARGO_BUILD_TARGET=s390x-unknown-linux-gnu"
    assert "s390x-linux-gnu-gcc -o dist/s390x/" in small.run(plan)
    assert "own-cc -o dist/libdqlite" in small.run(f"{plan} CC=own-cc")


def test_make_has_a_target_for_each_recipe():
    listed = re.search(r"^BUILDS := (.*)", (ROOT / "mk/builds.mk").read_text(), re.M)[1].split()
    assert listed == sorted(re.findall(r"^def test_(\w+)", (ROOT / "tests/system/builds/test_recipes.py").read_text(), re.M))
