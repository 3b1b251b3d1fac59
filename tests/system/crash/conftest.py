import pytest
from crash.faulty_disk import SHIM, FaultyDisk
from harness import Cluster, compile_shim


@pytest.fixture
def cluster(c_host, folder):
    """Here the default host is tools/host.c."""
    with Cluster(c_host, folder=folder) as made:
        yield made


@pytest.fixture(scope="session")
def shim(tmp_path_factory):
    return compile_shim(SHIM, tmp_path_factory.mktemp("shim"))


@pytest.fixture
def faults(shim, folder):
    return FaultyDisk(shim, folder / "faults")
