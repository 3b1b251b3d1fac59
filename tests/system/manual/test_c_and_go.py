"""Follows the README and the page on Go and C from `make install` to running programs, in a new home directory."""

import json
import os
import re
import shlex
import shutil
import subprocess
from contextlib import closing

import pytest
from harness import ROOT, require
from manual.pages import Shell, section, steps

PAGE = ROOT / "docs/coding/go-and-c.md"
# The pages must work without these, or set them.
UNSET = ("LD_LIBRARY_PATH", "PKG_CONFIG_PATH", "CGO_CFLAGS", "CGO_LDFLAGS", "MAKEFLAGS", "LIBDIR", "INCLUDEDIR", "PKGCONFIGDIR", "DESTDIR")


def with_data_in(folder, text):
    """node.c keeps its data in /tmp, which all scenarios share."""
    return text.replace('"/tmp/dqlite-', f'"{folder}/dqlite-')


def download_modules(module):
    """Returns the variables with which Go works without a network, and finds its caches from another home directory."""
    subprocess.run(["go", "mod", "download", "all"], cwd=module, check=True, timeout=600)
    # The page's new module gets the versions that go-dqlite asks for, which are older than the example's.
    (module / "go.mod").unlink()
    for command in re.findall(r"^go (?:mod init|get) .*", PAGE.read_text(), re.M):
        subprocess.run(command.split(), cwd=module, check=True, timeout=600)
    caches = json.loads(subprocess.check_output(["go", "env", "-json", "GOCACHE", "GOMODCACHE"]))
    return {**caches, "GOPROXY": f"file://{caches['GOMODCACHE']}/cache/download", "GOSUMDB": "off", "GOTOOLCHAIN": "local"}


def install_make(folder, dist):
    """Without cargo, make installs the libraries under test and builds nothing."""
    command = shlex.join([shutil.which("make"), "-C", str(ROOT), "CARGO=/nonexistent", f"DIST={dist.resolve()}"])
    folder.mkdir()
    (folder / "make").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    (folder / "make").chmod(0o755)


@pytest.fixture
def shell(dist, folder, private_network, online):
    require("go", "cc", "pkg-config")
    checkout = folder / "checkout"
    for language in "c", "go":
        shutil.copytree(ROOT / "examples" / language, checkout / "examples" / language, ignore=shutil.ignore_patterns("*-data"))
    install_make(folder / "bin", dist)
    with online():
        variables = download_modules(shutil.copytree(checkout / "examples/go", folder / "module"))
    inherited = {name: value for name, value in os.environ.items() if name not in UNSET}
    with closing(Shell(checkout, {**inherited, **variables, "HOME": str(folder), "PATH": f"{folder}/bin:{os.environ['PATH']}"})) as shell:
        yield shell


@pytest.mark.full
@pytest.mark.lasts(30)
def test_the_readme_leads_to_both_programs(shell):
    *before, (_, last, _) = steps(section("README.md", "Use it from C or Go"))
    for _, command, expected in before:
        shell.check(command, expected)
    # The last command has its output in a comment.
    shell.check(*last.split("# "))


@pytest.mark.full
@pytest.mark.lasts(30)
def test_the_page_leads_to_programs_on_the_installed_library(shell, folder):
    for _, command, expected in steps(with_data_in(folder, PAGE.read_text())):
        shell.check(command, expected)
    for program in "hello-go/hello", "hello-c/node", "hello-c/visits":
        shell.check(f"ldd ~/{program} | grep -F ~/.local/lib/libdqlite.so.0", None)


def test_the_page_shows_the_examples():
    shown = re.findall(r"^```(?:c|go)\n(.*?)^```", PAGE.read_text(), re.M | re.S)
    for code, path in zip(shown, ["go/main.go", "node.c", "c/visits.c"], strict=True):
        assert (ROOT / "examples" / path).read_text().endswith(code), path
