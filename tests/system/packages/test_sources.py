"""What can be checked of the published sources and their versions without a build."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest
import python_backend
from harness import ROOT


def output(*command, **options):
    return subprocess.check_output(command, text=True, timeout=300, **options).strip()


@pytest.fixture
def sources(folder):
    """The unpacked source distribution."""
    name = python_backend.build_sdist(str(folder))
    output("tar", "--extract", "--file", name, cwd=folder)
    return folder / name.removesuffix(".tar.gz")


def crate_versions(sources):
    metadata = json.loads(output("cargo", "metadata", "--offline", "--no-deps", "--format-version=1", cwd=sources))
    required = {it["req"].lstrip("=") for package in metadata["packages"] for it in package["dependencies"] if "path" in it and not it["kind"]}
    return {package["version"] for package in metadata["packages"]} | required


def test_the_source_distribution_has_the_version_of_its_crates_and_names_missing_tools(sources):
    (version,) = crate_versions(sources)
    assert f"\nVersion: {version}\n" in (sources / "PKG-INFO").read_text()

    build = [sys.executable, "-c", "import python_backend; python_backend.build_wheel('.')"]
    done = subprocess.run(build, cwd=sources / "tools", env={"PATH": os.devnull}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.partition(".")[0]) == (1, "dqlite-embed: not found: make, bash, cargo, cc, protoc")


def test_pip_cannot_choose_the_build_with_seeded_bugs():
    assert python_backend.make_variables({"other": "1"}) == ["PROFILE=release", "SQLITE=system"]
    with pytest.raises(SystemExit, match="profile: expected release or quick or dev, found 'test'"):
        python_backend.make_variables({"profile": "test"})


def test_a_release_raises_the_version_of_the_packages_and_not_that_of_the_c_api(sources):
    locks = ["Cargo.lock", "fuzz/Cargo.lock", "benches/embedded/Cargo.lock"]
    for name in *locks, "CHANGELOG.md", "debian/changelog", "rpm/dqlite-rs.spec":
        (sources / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, sources / name)
    output("git", "init", "--quiet", cwd=sources)
    output("git", "-c", "user.name=Test", "-c", "user.email=test@example.org", "commit", "--allow-empty", "--no-gpg-sign", "--message=Test", cwd=sources)
    printed = output(sources / "tools/next-release")

    number = re.search(r"^## Release (\d+)", (ROOT / "CHANGELOG.md").read_text(), re.M)[1]
    date, commit = output("git", "show", "--no-patch", "--format=%cs %h", cwd=sources).split()
    row = f"| [{number}](#release-{number}) | {python_backend.version()} | 1.18.7+rs{number}-1 | {date} | `{commit}` |"
    assert (sources / "CHANGELOG.md").read_text().splitlines()[4] == row
    assert printed.splitlines()[-1] == f"git tag --annotate --message 'Release {number}' release-{number} {commit}"

    raised = f"1.{int(python_backend.version().split('.')[1]) + 1}.0"
    assert crate_versions(sources) == {raised}
    for name in locks:
        for before, after in zip(*((root / name).read_text().split("[[package]]") for root in (ROOT, sources))):
            assert after == (before if "source = " in before else before.replace(python_backend.version(), raised))
    assert (sources / "debian/changelog").read_text().startswith("dqlite-rs (1.18.7+rs")
    for root, release in (ROOT, int(number)), (sources, int(number) + 1):
        assert re.search(r"^Version: +(.*)", (root / "rpm/dqlite-rs.spec").read_text(), re.M)[1] == f"1.18.7+rs{release}"
