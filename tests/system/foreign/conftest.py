import pytest
from foreign.builds import Foreign
from harness import Cluster, Missing


def pytest_addoption(parser):
    """Each needs an explicit default, for runs that load this file after the command line is parsed."""
    group = parser.getgroup("dqlite")
    group.addoption("--foreign", default=None, metavar="ARCH", help="another architecture, one of tools/architectures")
    group.addoption("--foreign-build", default=None, metavar="DIR", help="what tests/system/architecture has built for it")


@pytest.fixture(scope="session")
def foreign(pytestconfig, online):
    """tools/host.c on the library of that build."""
    options = pytestconfig.option
    if not (options.foreign and options.foreign_build):
        raise Missing("no build for another architecture is given: tests/system/architecture does that")
    with online():
        return Foreign(options.foreign, options.foreign_build)


@pytest.fixture
def cluster(foreign, folder):
    """Needs no dqlite-node for this machine."""
    with Cluster(foreign, folder=folder) as made:
        yield made
