"""Builds from source, as users and distributions run them. Each takes minutes.

The distributions are represented by the variables and commands of their build tools, on this machine's compilers. Only one build is optimised.
"""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from builds.checkout import Checkout
from builds.trials import keeps_a_row, output, try_archive, try_library, try_server
from harness import ROOT, Cluster, GoApp, Library, Missing, require
from packages.test_release_files import PYTHON, table

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make builds")]

# Distributions' settings refer to the profile `release`, so that is used, without its cost.
UNOPTIMISED = {f"CARGO_PROFILE_RELEASE_{name}": value for name, value in {"OPT_LEVEL": 0, "LTO": "off", "DEBUG": 0, "CODEGEN_UNITS": 16}.items()}
HARDENING = "-pipe -fexceptions -Wformat -Werror=format-security -fstack-protector-strong -fstack-clash-protection"
MACHINE = os.uname().machine


@pytest.fixture
def checkout(folder, online):
    """Its crates are fetched, so the builds need no network."""
    made = Checkout(folder / "a checkout").copy()
    made.environment.update(UNOPTIMISED, folder=folder)
    with online():
        made.run("cargo fetch --locked")
    return made


@pytest.fixture
def provide(online):
    def run(*command):
        with online():
            done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Missing(done.stderr.strip().rpartition("\n")[2])
        return done.stdout.strip()

    return run


@pytest.fixture
def try_c_and_go(debian, folder):
    debian("sid")

    def run(libdir, headers=ROOT / "include"):
        try_library(libdir, folder, headers)
        try_archive(libdir, folder)
        keeps_a_row(GoApp(str(libdir)), folder, nodes=3)

    return run


def needs_sqlite(path):
    return "libsqlite3" in output("readelf", "--dynamic", path)


def test_cargo_workspace(checkout, folder, try_c_and_go):
    assert "warning" not in checkout.run("cargo build")
    try_c_and_go(checkout.path / "target/debug")
    try_server(checkout.path / "target/debug/dqlite-node", folder)


def test_cargo_library(checkout, folder):
    """With the other features, and with Cargo's intermediate files elsewhere."""
    checkout.run("cargo build --release -p dqlite --features bundled,portable", CARGO_BUILD_BUILD_DIR=folder / "intermediate")
    assert not needs_sqlite(checkout.path / "target/release/libdqlite.so")
    try_library(checkout.path / "target/release", folder)
    # Only for the last crate, so that its dependencies are not compiled again.
    aborting = "cargo rustc --release -p dqlite-lib --lib --features bundled,portable,unwind -- -C panic=abort"
    checkout.refuse("would end the host", aborting, CARGO_BUILD_BUILD_DIR=folder / "intermediate")


def test_cargo_optimised(checkout, try_c_and_go):
    assert "warning" not in checkout.run(f"unset {' '.join(UNOPTIMISED)}; cargo build --release -p dqlite")
    try_c_and_go(checkout.path / "target/release")


def test_cargo_install(checkout, folder):
    """Without the default features, on a bundled SQLite."""
    optimised_sqlite = "--config profile.release.package.libsqlite3-sys.opt-level=1"
    checkout.run(f'cargo install --frozen --path crates/dqlite-node --root "$folder" --no-default-features --features bundled {optimised_sqlite}')
    assert not needs_sqlite(folder / "bin/dqlite-node")
    try_server(folder / "bin/dqlite-node", folder)


def test_cargo_c(checkout, provide, folder):
    tool = Path(checkout.environment["DQLITE_PEERS"]) / "cargo-c"
    if not (tool / "run").exists():
        provide("tools/debian-root", "sid", tool, "cargo-c")
    # Through Cargo, as users call it: rustup then fixes the toolchain, and ignores a dependency's own `rust-toolchain`.
    command = checkout.write(folder / "bin/cargo-cinstall", f'#!/bin/sh\nexec "{tool}/run" cargo-cinstall "$@"\n')
    checkout.run('PATH=$bin:$PATH cargo cinstall -p dqlite --frozen --prefix=/usr --libdir=/usr/lib --destdir="$folder"', bin=command.parent)
    try_library(folder / "usr/lib", folder, folder / "usr/include")
    try_archive(folder / "usr/lib", folder)


def test_alpine(checkout, provide, folder):
    """Shared libraries on musl, under abuild's `panic=abort`."""
    target, system = f"{MACHINE}-unknown-linux-musl", folder / "system"
    provide("tools/deps", "musl", target)
    checkout.run(
        f"""
        tools/sqlite-source {target} {system}
        cd {system}
        musl-gcc -shared -fPIC -Wl,-soname,libsqlite3.so.0 -o libsqlite3.so.0 sqlite3.c
        ln -sf libsqlite3.so.0 libsqlite3.so
        printf 'Name: SQLite\nDescription: SQLite\nVersion: 3.50\nLibs: -L{system} -lsqlite3\nCflags: -I{system}\n' > sqlite3.pc
        # Debian's unwinder is for glibc.
        cp "$(rustc --print target-libdir --target {target})/self-contained/libunwind.a" libgcc_s.a
        """
    )
    unwinder = f"-L{system} -lgcc_s -Wl,--eh-frame-hdr,--exclude-libs=libgcc_s.a"
    compiler = checkout.write(system / "cc", f'#!/bin/sh\nexec musl-gcc -I{system} "$@" {unwinder} -Wl,-rpath,{system}\n')
    checkout.environment.update(
        {f"CARGO_TARGET_{target.upper().replace('-', '_')}_LINKER": compiler},
        CARGO_BUILD_TARGET=target,
        CARGO_PROFILE_RELEASE_PANIC="abort",
        CC=compiler,
        HOST_CC="cc",
        CFLAGS=f"-Os {HARDENING}",
        LDFLAGS="-Wl,--as-needed,-O1,--sort-common",
        PKG_CONFIG_LIBDIR=system,
    )
    checkout.run('make; make install PREFIX="$folder/usr"')
    try_library(folder / "usr/lib", folder, folder / "usr/include", [compiler])

    with Cluster(Library(str(folder / "usr/lib"), folder, program=folder / "host"), folder=folder) as cluster:
        cluster.grow(1, environment={"LIBDQLITE_PAGES": "write"})
        checkout.write("app.db", cluster.url("app") + "\n")
        for option, code in ("", "0"), ("-DOWN_SQLITE", "42"):
            checkout.run(f"cp tests/system/builds/module.c .; $CC module.c; $CC -shared -fPIC -DMODULE {option} -o module.so module.c -lsqlite3")
            assert checkout.run('"$folder/usr/bin/dqlite-run" ./a.out ./module.so app.db') == code
        assert cluster.query("SELECT * FROM t") == [[7]]


def test_arch_linux(checkout, folder):
    """makepkg's link-time optimisation, on all the C code that there is: pip builds the programs with a bundled SQLite."""
    checkout.environment.update(
        CARGO="cargo --color=never",
        CFLAGS=f"-O0 -fno-plt {HARDENING} -flto=auto",
        LDFLAGS="-Wl,-O1 -Wl,--sort-common -Wl,--as-needed -Wl,-z,relro -Wl,-z,now -flto=auto",
        RUSTFLAGS="-C force-frame-pointers=yes",
        MAKEFLAGS="-j2",
    )
    programs = folder / "venv/bin"
    output(sys.executable, "-m", "venv", programs.parent)
    checkout.run(f"{programs}/pip install --no-index --no-cache-dir --config-settings=profile=dev --config-settings=sqlite=bundled .")
    for runs in 1, 2:
        assert output(programs / "python", "-c", PYTHON, cwd=folder, env={"PATH": str(programs)}).strip() == table(runs)
    try_server(programs / "dqlite-node", folder)

    checkout.run('make install-libraries install-node DEBUG=1 SQLITE=bundled prefix=/usr DESTDIR="$folder"')
    assert not needs_sqlite(folder / "usr/lib/libdqlite.so") and not needs_sqlite(folder / "usr/bin/dqlite-node")
    try_library(folder / "usr/lib", folder, folder / "usr/include")


def test_gentoo(checkout, folder):
    """Portage's variables, and an installation by a user whose Cargo cannot run."""
    portage = {"FEATURES": "sandbox userpriv", "ARCH": "x86", "CROSS": "unused-", "DEBUG": "0", "USE": "abi_x86_64", "D": folder}
    flags = {"CFLAGS": "-O2 -pipe -march=native", "LDFLAGS": "-Wl,-O1 -Wl,--as-needed", "RUSTFLAGS": "-C strip=none"}
    checkout.run("make -j2 shared static", CARGO_BUILD_TARGET=f"{MACHINE}-unknown-linux-gnu", **portage, **flags)
    checkout.run('make -j2 install-libraries DESTDIR="$folder" prefix=/usr libdir=/usr/lib64', RUSTUP_HOME=folder / "empty", CARGO_HOME=folder / "empty")
    try_library(folder / "usr/lib64", folder, folder / "usr/include")
    try_archive(folder / "usr/lib64", folder)


def test_yocto(checkout, provide, folder):
    """The caller's cross compiler with options, and a linker and an output folder in Cargo's configuration."""
    arch, cpu = ("amd64", "x86_64") if MACHINE == "aarch64" else ("arm64", "aarch64")
    system, target, compiler = provide("tools/cross", arch), f"{cpu}-unknown-linux-gnu", [f"{cpu}-linux-gnu-gcc", "-fstack-protector-strong"]
    checkout.write("../.cargo/config.toml", f'build.target-dir = "build"\ntarget.{target}.linker = "{compiler[0]}"\n')
    checkout.environment.update(
        CARGO_BUILD_TARGET=target, CC=shlex.join(compiler), HOST_CC="cc", PKG_CONFIG_LIBDIR=f"{system}/link/pkgconfig", MACHINE="qemuarm64", MAKELEVEL=1
    )
    checkout.environment.update(PKG_CONFIG_ALLOW_CROSS=1, SQLITE3_LIB_DIR=f"{system}/link/lib", LDFLAGS="-Wl,-O1 -Wl,--hash-style=gnu -Wl,--as-needed")
    checkout.run('make; make install-strip DESTDIR="$folder" PREFIX=/usr')
    assert (folder / "build" / target).exists() and not (checkout.path / "target").exists()
    sqlite = checkout.run("pkg-config --cflags --libs sqlite3").split()
    link = ["-ldqlite", *sqlite, "-Wl,--allow-shlib-undefined"]
    try_library(folder / "usr/lib", folder, folder / "usr/include", compiler, link, [str(ROOT / "tools/cross-run"), system])


def test_fedora(checkout, provide, online, folder, try_c_and_go):
    """The spec builds from the tarballs with an empty CARGO_HOME, runs its checks, and splits off the debugging symbols."""
    provide("tools/deps", "rpm")
    require("cpio")
    # Fedora's macros put the package for debugging before the section %install.
    macros = "%_libdir /usr/lib64\n%_binary_payload w1.gzdio\n"
    checkout.write(folder / ".rpmmacros", macros + "%install %{?buildsubdir:%{debug_package}}\\\n%%install\\\n%{nil}\n")
    homes = {f"{name.upper()}_HOME": os.environ.get(f"{name.upper()}_HOME", Path.home() / f".{name}") for name in ("cargo", "rustup")}
    flags = {"RUSTFLAGS": "-Cstrip=none -Cforce-frame-pointers=yes --cap-lints=warn", "LDFLAGS": "-Wl,-z,relro -Wl,--as-needed -Wl,--build-id=sha1"}
    flags["CFLAGS"] = f"-O0 -g -flto=auto -ffat-lto-objects {HARDENING}"
    with online():
        checkout.run("cargo fetch --locked --manifest-path fuzz/Cargo.toml")
    checkout.run("make rpm DEBUG=1", HOME=folder, TMPDIR=folder, XZ_OPT="-0", **homes, **flags)
    assert list(checkout.path.glob("dist/dev/rpm/*-debuginfo-*.rpm"))
    assert "libdqlite.so.0()(64bit)" in checkout.run("rpm -qp --provides dist/dev/rpm/libdqlite-1*.rpm", HOME=folder)
    checkout.run('for file in dist/dev/rpm/*.rpm; do rpm2cpio "$file" | cpio -idu -D "$folder"; done')
    shutil.rmtree(checkout.path)
    try_c_and_go(folder / "usr/lib64", folder / "usr/include")
    try_server(folder / "usr/bin/dqlite-node", folder)


def test_debian(checkout, provide, online, folder, try_c_and_go):
    provide("tools/deps", "deb")
    # lintian needs ten minutes for an unoptimised archive. The scenarios in `packages` run it.
    checkout.write(folder / "bin/lintian", "#!/bin/sh\n")
    with online():
        options = {"DEB_CFLAGS_APPEND": "-O0", "DEB_CPPFLAGS_SET": "", "DPKG_DEB_COMPRESSOR_LEVEL": 0, "CARGO_TARGET_DIR": folder / "target"}
        checkout.run('PATH="$folder/bin:$PATH" make deb DEBUG=1', **options)
    checkout.run('for file in dist/dev/deb/*.deb; do dpkg-deb --extract "$file" "$folder/root"; done')
    shutil.rmtree(checkout.path)
    try_c_and_go(folder / f"root/usr/lib/{MACHINE}-linux-gnu", folder / "root/usr/include")
    try_server(folder / "root/usr/bin/dqlite-node", folder)
