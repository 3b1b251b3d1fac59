"""Programs written against the last release keep working, and the data of all releases opens whole."""

import fcntl
import shutil

import pytest
from harness import ROOT, Failure, Installation
from harness.probes import has_seeded_bugs
from releases import embedded, interface_list
from releases.recordings import INTERFACES, RECORDED, descriptions, load, offered, record_samples, release_name, without_settings

pytestmark = [pytest.mark.check, pytest.mark.shipped]

SAMPLES = descriptions(RECORDED)


def oldest_first(names):
    return sorted(names, key=lambda name: int(name.split("-")[1]))


def of_kind(kind):
    return oldest_first(name for name, description in SAMPLES.items() if description["kind"] == kind)


def subject(name):
    """`killed` for release-3-killed, and for that release's second sample, release-3-killed-2."""
    return name.split("-", 2)[2].removesuffix("-2")


def marks(name, alike):
    """The gate has the oldest and the newest of the samples that are alike."""
    ordered = oldest_first(alike)
    return () if name in (ordered[0], ordered[-1]) else pytest.mark.full


OPENINGS = [
    pytest.param(
        name,
        environment,
        id="-".join([name, *map("-".join, environment.items())]),
        marks=marks(name, [other for other in SAMPLES if subject(other) == subject(name)]),
    )
    for name, description in SAMPLES.items()
    for environment in description.get("environments", [{}])
]


@pytest.fixture(scope="session")
def installation(dist, program_path, build_folder):
    with without_settings():
        return Installation(dist, program_path, build_folder / "releases-prefix")


@pytest.fixture(autouse=True)
def isolation(has_private_network):
    """Without network namespaces, the scenarios take turns at the recorded ports."""
    with without_settings(), open(__file__) as lock:
        if not has_private_network:
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.fixture
def sample(name, installation, folder):
    return load(RECORDED, name, installation, folder)


def test_the_last_release_is_recorded(installation):
    name = release_name(installation, earlier_by=1)
    assert interface_list.read(INTERFACES).release == name and any(RECORDED.glob(f"{name}-*.tar.gz")), "only make release may raise the number"


def test_only_the_build_for_tests_has_seeded_bugs(dist):
    """That build is the control: it shows that the search finds them."""
    files = [dist / name for name in ("libdqlite.so.0", "libdqlite.a", "libdqliteembed.so", "dqlite-node")]
    profile = (dist / ".flavour").read_text().split()[0]
    assert [path for path in files if has_seeded_bugs(path)] == (files if profile == "test" else [])


def test_the_vfs_needs_no_libsqlite3(installation):
    def imports(name):
        path = installation.prefix / "lib" / name
        return [installation.run("readelf", "--dynamic", path), installation.run("nm", "--dynamic", "--undefined-only", path)]

    assert all("sqlite3" in text for text in imports("libdqlite.so.0"))
    assert not any("sqlite3" in text for text in imports("libdqlitevfs.so"))


def test_all_recorded_interfaces_exist(installation, folder, online):
    with online():
        embedded.path_with_node()
    listed = interface_list.read(INTERFACES)
    assert listed.kept
    gone = listed.missing(offered(installation, folder), (ROOT / "CHANGELOG.md").read_text("utf-8"))
    assert not gone, "\n".join(gone)


def test_only_an_upgrade_step_of_the_next_release_withdraws_an_interface(folder):
    changelog = "# Changelog\n\n## Release 3\n\nBefore you upgrade:\n\n- `A`, `B`, `CC`\n\nOther changes:\n\n- `D`\n\n## Release 2\n\nBefore you upgrade:\n\n- `E`\n"
    interface_list.write(folder / "list", "release-2", {"variable A", "variable STAYS", *(f"variable {name}\t{name}" for name in "BCDE")})
    missing = interface_list.read(folder / "list").missing({"variable STAYS"}, changelog)
    assert [line.partition(":")[0] for line in missing] == [f"variable {name}" for name in "ACDE"]


@pytest.mark.parametrize(("name", "environment"), OPENINGS)
def test_a_sample_opens_whole(sample, environment):
    sample.check_opens(sample.unpack(), environment)


@pytest.mark.parametrize("name", [pytest.param(name, marks=marks(name, of_kind("library"))) for name in of_kind("library")])
def test_a_sample_replicates_to_new_nodes(sample):
    sample.check_replicates()


@pytest.mark.parametrize("name", [of_kind(kind)[0] for kind in ("library", "archive", "feed", "feed-buffer", "embedded")])
def test_files_lost_from_a_sample_are_noticed(sample):
    directory = sample.unpack()
    paths = list(directory.glob(sample.LOSABLE))
    assert paths, "the sample has no such file"
    for path in paths:
        path.unlink()
    with pytest.raises(Failure):
        sample.check_opens(directory, {})


@pytest.mark.parametrize("name", ["release-8-dropped-writes"])
def test_a_lost_copy_of_dropped_writes_is_noticed(sample):
    directory = sample.unpack()
    shutil.rmtree(directory / "dropped-1")
    with pytest.raises(Failure, match="not reported"):
        sample.check_opens(directory, {})


@pytest.mark.lasts(20)
def test_samples_of_this_build_can_be_recorded(installation, folder):
    record_samples("unreleased", installation, folder)
