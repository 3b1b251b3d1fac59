"""The files of `make dist`, and `pip install` from source, as a new user tries them."""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import node_packages
import pytest
from harness import ROOT, Missing
from harness.probes import has_seeded_bugs
from harness.tools import TARGET

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make soak-dist")]

GLIBC = "2.28"
MACHINE = platform.machine()
ARCH = {"x86_64": "amd64", "aarch64": "arm64"}.get(MACHINE)
# Each adds a row, and prints the number of rows as the package's own dqlite-node sees it.
PYTHON = """
import subprocess, dqlite_embed
node = dqlite_embed.Node("data")
node.connect("app").executescript("CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES ('hello')")
subprocess.run(["dqlite-node", "sql", "--data", "data", "app", "SELECT count(*) FROM notes"], check=True)
"""
JAVASCRIPT = """
import { execFileSync } from "node:child_process";
import { start } from "dqlite-embed";
const node = await start("data");
node.connect("app").exec("CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES ('hello')");
execFileSync("node_modules/.bin/dqlite-node", ["sql", "--data", "data", "app", "SELECT count(*) FROM notes"], { stdio: "inherit" });
"""


def table(count):
    return f"count(*)\n--------\n{count}"


def output(*command, **options):
    return subprocess.check_output(command, text=True, timeout=3600, **options).strip()


@pytest.fixture(scope="module")
def version():
    return output(ROOT / "tools/version", "packages")


@pytest.fixture(scope="module")
def files(pytestconfig):
    if not pytestconfig.option.release_files:
        raise Missing("no --release-files are given")
    return Path(pytestconfig.option.release_files).resolve(strict=True)


@pytest.fixture(scope="module")
def old_system(files, build_folder):
    """Runs a command in a root that has only the oldest glibc and Python, Node.js, and the release's files in /files."""
    if os.geteuid() != 0 or not shutil.which("micromamba"):
        raise Missing("an old system needs root and micromamba")
    prefix, root = build_folder / "runtimes", build_folder / "old-system"
    packages = [f"sysroot_linux-{MACHINE.removeprefix('x86_')}={GLIBC}", "python=3.15", "pip", f"nodejs={node_packages.INSTALLED}"]
    output("micromamba", "create", "--quiet", "--yes", f"--prefix={prefix}", "--override-channels", "--channel=conda-forge", *packages)
    (prefix / f"{MACHINE}-conda-linux-gnu/sysroot").rename(root)
    for name in "dev", "proc", "tmp", prefix.parent.relative_to("/"):
        (root / name).mkdir(parents=True, exist_ok=True)
    prefix.rename(root / prefix.relative_to("/"))
    shutil.copytree(files, root / "files")

    def run(home, program, *arguments):
        (root / home).mkdir(exist_ok=True)
        mounts = 'mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec "$@"'
        enter = ["env", "-i", f"PATH={prefix}/bin", f"HOME=/{home}", shutil.which("unshare"), f"--root={root}", f"--wd=/{home}"]
        # npm's first line names /usr/bin/env.
        command = ["node", prefix / "bin/npm"] if program == "npm" else [program]
        return output("unshare", "--mount", "sh", "-c", mounts, root, *enter, *command, *arguments)

    assert run("tmp", "python", "-c", "import os; print(os.confstr('CS_GNU_LIBC_VERSION'))") == f"glibc {GLIBC}"
    return run


def test_every_file_has_its_checksum(files):
    checked = output("sha256sum", "--check", "SHA256SUMS", cwd=files)
    assert {line.partition(":")[0] for line in checked.splitlines()} == set(os.listdir(files)) - {"SHA256SUMS"}


def test_no_file_has_seeded_bugs(files, folder):
    for archive in [*files.glob("*.whl"), *files.glob("*.tgz"), *files.glob("dqlite-node-*.tar.gz")]:
        shutil.unpack_archive(archive, folder / archive.name, "zip" if archive.suffix == ".whl" else "gztar")
        programs = [path for path in (folder / archive.name).rglob("*") if path.is_file() and path.read_bytes().startswith(b"\x7fELF")]
        assert programs and not list(filter(has_seeded_bugs, programs)), archive


def test_the_wheel_runs_on_the_oldest_glibc(old_system, version):
    old_system("python", "pip", "install", "--no-index", "--find-links=/files", f"dqlite-embed=={version}")
    assert [old_system("python", "python", "-c", PYTHON) for _ in range(2)] == [table(1), table(2)]


def test_the_npm_package_runs_on_the_oldest_glibc(old_system, version):
    old_system("node", "npm", "install", "--offline", "--no-audit", "--no-update-notifier", f"/files/dqlite-embed-{version}-linux-{ARCH}.tgz")
    assert [old_system("node", "node", "--input-type=module", "--eval", JAVASCRIPT) for _ in range(2)] == [table(1), table(2)]


def test_the_static_server_starts_in_an_empty_root(files, version, folder):
    name = f"dqlite-node-{version}-linux-{ARCH}"
    output("tar", "--extract", "--file", files / f"{name}.tar.gz", cwd=folder)
    assert sorted(os.listdir(folder / name)) == ["LICENSE", "crates.txt", "dqlite-node", "musl.txt"]
    assert output("unshare", "--map-root-user", f"--root={folder / name}", "/dqlite-node", "-V").startswith("dqlite-node 1.18.7 release ")


@pytest.mark.parametrize("source", ["git", "sdist"])
def test_pip_builds_the_package_from_source(files, version, folder, online, source):
    place = f"git+{ROOT.as_uri()}" if source == "git" else files / f"dqlite_embed-{version}.tar.gz"
    programs = folder / "venv/bin"
    output(sys.executable, "-m", "venv", programs.parent)
    # Both cases share the builds of dependencies. The project's own crates must not be taken from an earlier build.
    environment = os.environ | {"CARGO_TARGET_DIR": str(TARGET / "pip"), "CARGO_INCREMENTAL": "0"}
    for fingerprint in TARGET.glob("pip/debug/build/dqlite*/*/fingerprint"):
        shutil.rmtree(fingerprint)
    with online():
        output(programs / "pip", "install", "--no-index", "--no-cache-dir", "--config-settings=profile=dev", place, env=environment)
    assert output(programs / "python", "-c", PYTHON, cwd=folder, env={"PATH": str(programs)}) == table(1)
