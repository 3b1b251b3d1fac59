"""The options, fixtures and reports of all scenarios. docs/internals/testing.md introduces them."""

import functools
import itertools
import os
import random
import re
import runpy
import shlex
import shutil
import signal
import subprocess
import tempfile
from contextlib import closing, nullcontext
from pathlib import Path

import pytest
from harness import ROOT, Cluster, GoApp, Library, Machines, Missing, NodeProgram, compile_shim, require, short_soak
from harness.namespaces import NetworkNamespace
from harness.tools import TARGET
from selections import stale_filters

STAGES = {"check", "shipped", "soak"}
RELEASES = {int(number): commit for number, commit in re.findall(r"^\| \[(\d+)\].* `(\w+)` \|$", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.M)}
RELEASES["last"] = RELEASES[max(RELEASES)]
SQLITE_RELEASES = {"oldest": "3.34.0", "newest": "3.54.1"}
LOG_LINES = 40
COLLECTED, FOLDER, FAILED = pytest.StashKey(), pytest.StashKey(), pytest.StashKey()


def pytest_addoption(parser):
    # Folders add to the group too.
    global group
    group = parser.getgroup("dqlite")
    group.addoption("--libraries", default="dist/test", metavar="DIR", help="the folder with the built libraries")
    group.addoption("--program", default="target/debug/dqlite-node", metavar="FILE", help="the path of dqlite-node")
    group.addoption("--seed", type=int, default=int(os.environ.get("DQLITE_TEST_SEED") or 1), help="the first seed")
    group.addoption("--seeds", type=int, default=1, help="how many seeds each random scenario runs with")
    group.addoption("--c-suite", choices=("trixie", "sid"), help="the release of Debian for the fixtures `c_library` and `go_host`")
    group.addoption("--short-soak", action="store_true", help="runs only the scenarios that short-soak.txt takes")
    group.addoption("--once", action="store_true", help="runs each function of the soak in one variant, which the seed chooses")
    group.addoption("--faults", type=int, default=3, help="how many faults a random scenario of an archive has")
    group.addoption("--size", action="append", default=[], metavar="NAME=NUMBER", help="replaces a default of the fixture `size`")


def pytest_configure():
    # Tears the fixtures down, which ends the nodes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_report_header(config):
    return f"seed: {config.option.seed}"


def pytest_generate_tests(metafunc):
    if "seed" in metafunc.fixturenames:
        options = metafunc.config.option
        metafunc.parametrize("seed", range(options.seed, options.seed + options.seeds), ids="seed{}".format)


def pytest_itemcollected(item):
    item.config.stash.setdefault(COLLECTED, []).append(item)
    if not stages_of(item):
        item.add_marker("check")
    item.extra_keyword_matches.update(f"test_row_{marker.args[0]:02}" for marker in item.iter_markers("row"))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """The longest start first. A short one follows each, since a worker of xdist reserves its next scenario."""
    if items and (stale := stale_filters(config, config.stash[COLLECTED], items)):
        # Unlike an exception, a report gets from the workers of xdist to the terminal.
        config.hook.pytest_collectreport(report=pytest.CollectReport("selection", "failed", f"no scenario matches {', '.join(stale)}", []))
        items.clear()
    elif config.option.short_soak:
        items[:] = short_ones(items)
    elif config.option.once:
        items[:] = once_each(items, config.option)
    seconds = {item: marker.args[0] for item in items if (marker := item.get_closest_marker("lasts"))}
    pairs = itertools.zip_longest(sorted(seconds, key=seconds.get, reverse=True), [item for item in items if item not in seconds])
    items[:] = [item for pair in pairs for item in pair if item]


def stages_of(item):
    return STAGES & {marker.name for marker in item.iter_markers()}


def short_ones(items):
    names = short_soak.short([item.nodeid for item in items if stages_of(item) == {"soak"}], short_soak.TABLE.read_text())
    return [item for item in items if item.nodeid in names]


def once_each(items, options):
    is_soak_only = {item.nodeid: stages_of(item) == {"soak"} for item in items if "soak" in stages_of(item)}
    names = short_soak.one_variant_each(is_soak_only, short_soak.TABLE.read_text(), options.seed)
    chosen = [item for item in items if item.nodeid in names]
    for item in chosen:
        if command := left_to(item):
            item.add_marker(pytest.mark.skip(reason=f"left to `{command}`"))
    return chosen


def left_to(item):
    """The command that runs a scenario which --once only names."""
    marker = item.get_closest_marker("special_build")
    return marker.args[0] if marker and item.config.option.once else None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.excinfo and call.excinfo.errisinstance((Missing, pytest.skip.Exception)) and not left_to(item):
        apply_skip_rule(item, report, str(call.excinfo.value))
    if report.failed:
        item.stash[FAILED] = True
        for log in sorted(item.stash[FOLDER].glob("*.log")) if FOLDER in item.stash else ():
            if log.is_file():
                report.sections.append((str(log), "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES:])))
        report.sections.append(("to repeat it", repeating_command(item)))
    return report


def apply_skip_rule(item, report, reason):
    what = f"{item.path.parent.name} {item.name.removeprefix('test_')}"
    done = subprocess.run([ROOT / "tools/skip", what, reason], capture_output=True, text=True, check=False)
    report.outcome, report.longrepr = ("failed", done.stderr) if done.returncode else ("skipped", (str(item.path), item.location[1] + 1, reason))


def repeating_command(item):
    values = {option: item.config.getoption(option.dest, None) for option in group.options if option.dest not in ("once", "seeds", "size", "short_soak")}
    options = {option.names()[0][2:]: value for option, value in values.items() if value not in (None, option.attrs().get("default"))}
    if "seed" in item.fixturenames:
        options.update(seed=item.callspec.params["seed"])
    sizes = [f"--size={size}" for size in item.config.option.size]
    return shlex.join(["tools/scenarios", *(f"--{name}={value}" for name, value in options.items()), *sizes, item.nodeid])


@pytest.fixture(scope="session")
def dist(pytestconfig):
    """The folder with the libraries under test."""
    return Path(pytestconfig.option.libraries).resolve(strict=True)


@pytest.fixture(scope="session")
def program_path(pytestconfig):
    return Path(pytestconfig.option.program).resolve(strict=True)


@pytest.fixture(scope="session")
def size(pytestconfig):
    """`size("rounds", 6)` is 6, unless `--size rounds=200` is given."""
    given = dict(size.split("=") for size in pytestconfig.option.size)
    return lambda name, default: type(default)(given.get(name, default))


@pytest.fixture(scope="session")
def build_folder():
    """For what a worker compiles once."""
    with tempfile.TemporaryDirectory(prefix="dqlite-test-") as name:
        yield Path(name)


@pytest.fixture(scope="session")
def online():
    """`with online():` leaves the scenario's network namespace, to install packages."""
    with closing(NetworkNamespace()) as outside:
        yield lambda: nullcontext() if os.path.samefile(outside.path, "/proc/thread-self/ns/net") else outside.entered()


@pytest.fixture(scope="session")
def debian(online):
    """Takes a name of tools/fetch-c-library, and returns the folder with those packages."""

    @functools.cache
    def fetch(name):
        with online():
            done = subprocess.run([ROOT / "tools/fetch-c-library", name], stdout=subprocess.PIPE, text=True, check=False)
        if done.returncode:
            raise Missing(f"the packages of {name} cannot be fetched")
        return Path(done.stdout.strip())

    return fetch


@pytest.fixture(scope="session")
def earlier_release(online):
    """Takes a key of RELEASES, and returns the folder with its library and server. Building them takes minutes, so it is for the soak."""

    @functools.cache
    def build(number, target="programs", profile="dev"):
        command = [ROOT / "tools/build-commit", RELEASES[number], target]
        with online():
            built = subprocess.check_output(["flock", command[0], *command], env={**os.environ, "PROFILE": profile}, text=True).strip()
        if not built:
            raise Missing(f"git does not have release {number}")
        return Path(built)

    return build


@pytest.fixture(scope="session")
def last_site(earlier_release):
    """A folder for PYTHONPATH with the last release's package."""
    return earlier_release("last", "python") / "python"


@pytest.fixture(scope="session")
def last_library(earlier_release, build_folder):
    return Library(str(earlier_release("last")), build_folder)


@pytest.fixture(scope="session")
def sqlite_release(online):
    """Takes a key of SQLITE_RELEASES, and installs that release. Returns its number and its shared library."""

    def install(which):
        require("micromamba")
        with online():
            folder, _ = runpy.run_path(str(ROOT / "tests/system/sqlite-releases"))["install"](SQLITE_RELEASES[which])
        return SQLITE_RELEASES[which], folder / "libsqlite3.so.0"

    return install


@pytest.fixture(scope="session")
def c_host(dist, build_folder):
    """tools/host.c on the library under test."""
    return Library(str(dist), build_folder)


@pytest.fixture(scope="session")
def libraries(c_host, debian, build_folder):
    """Takes `ours` or a Debian release, and returns tools/host.c on that library."""

    @functools.cache
    def library(name):
        if name == "ours":
            return c_host
        debian(name)
        return Library(name, build_folder)

    return library


@pytest.fixture(scope="session")
def c_suite(pytestconfig, debian):
    """The name of the newest release of Debian that this run may use. Its packages are fetched."""
    suite = pytestconfig.option.c_suite or ("trixie" if os.environ.get("DQLITE_TEST_STABLE_ONLY") == "1" else "sid")
    debian(suite)
    return suite


@pytest.fixture(scope="session")
def c_library(libraries, c_suite):
    """tools/host.c on the C library of that release."""
    return libraries(c_suite)


@pytest.fixture(scope="session")
def go_host(c_suite, dist):
    """go-dqlite's `app` on the library under test."""
    return GoApp(str(dist), c_suite)


@pytest.fixture(scope="session")
def disk_faults(build_folder):
    return compile_shim(ROOT / "tests/system/harness/disk_faults.c", build_folder)


@pytest.fixture(autouse=True)
def has_private_network(online):
    """Gives each scenario a network namespace, where that is allowed. Fixtures of a wider scope are set up outside it."""
    try:
        namespace = NetworkNamespace.create()
    except Missing:
        yield False
    else:
        with closing(namespace), namespace.entered():
            yield True


@pytest.fixture
def private_network(has_private_network):
    """For scenarios that must not run in the machine's network."""
    if not has_private_network:
        raise Missing("no right to make a network namespace")


@pytest.fixture
def folder(request):
    """Kept after a failure, whose report shows its files `*.log`. Unlike `tmp_path`, it is short enough for the path of a socket."""
    parent = TARGET if request.node.get_closest_marker("on_disk") else None
    path = request.node.stash[FOLDER] = Path(tempfile.mkdtemp(prefix="dqlite-test-", dir=parent))
    yield path
    if FAILED not in request.node.stash:
        shutil.rmtree(path)


@pytest.fixture
def chance(seed):
    """A `random.Random` with the scenario's seed."""
    return random.Random(seed)


@pytest.fixture
def server(dist, program_path, folder):
    """`dqlite-node`, run in `folder`. It inherits few variables, since the machine may have credentials and a proxy."""
    environment = {name: value for name, value in os.environ.items() if name.startswith(("LIBDQLITE_TEST_", "LIBDQLITE_TRACE", "RUST_"))}
    environment.update(PATH=f"{program_path.parent}:{os.environ['PATH']}", LD_LIBRARY_PATH=str(dist), TMPDIR=str(folder))
    return NodeProgram([program_path], environment, folder)


@pytest.fixture(params=["server", "c_host", "go_host"])
def host(request):
    """Runs a scenario once in each host. To choose: `parametrize("host", ["c_host", "c_library"], indirect=True)`."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def cluster(server, folder):
    """A `Cluster` on loopback, without nodes yet."""
    with Cluster(server, folder=folder) as made:
        yield made


@pytest.fixture
def machines(server, folder, disk_faults, private_network):
    """The same with a machine for each node, whose power, links and disk can fail. Needs root."""
    with Machines(server, folder, disk_faults) as made:
        yield made
