import sys

import pytest
from programs.support import BUILD, PAGES, Programs, prepare


@pytest.fixture
def programs(cluster, dist):
    return Programs(cluster, dist)


@pytest.fixture
def three(cluster, c_host):
    """The cluster, with three embedded voters that serve pages."""
    for number in (1, 2, 3):
        cluster.grow(1, "latency=40", host=c_host, environment={**PAGES, "LIBDQLITE_METRICS": cluster.metrics_address(number)})
    return cluster


@pytest.fixture
def python_with(online):
    """Takes packages, and returns a Python that has them. The first one names the environment, which only one scenario may use."""

    def install(*packages):
        python = BUILD / packages[0].partition("=")[0] / "bin/python"
        with online():
            prepare(sys.executable, "-m", "venv", python.parents[1])
            prepare(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *packages)
        return python

    return install
