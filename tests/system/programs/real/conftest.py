import pytest
from harness import Process


@pytest.fixture
def three(cluster):
    """Here the three voters are servers."""
    cluster.grow(3, "--pages", "write")
    cluster.wait_until_healthy()
    return cluster


@pytest.fixture
def spawn(cluster, programs):
    """Starts a program in a folder, beside which its log is."""

    def spawn(folder, *command):
        return cluster.enter_context(Process(command, programs.environment(preloaded=False, DQLITE_TRACE="1"), folder.with_suffix(".log"), folder))

    return spawn
