import random
from contextlib import ExitStack

import pytest
from interop.mixed.tapped import TappedCluster


@pytest.fixture
def chance(seed, request):
    """Differs between assignments: the scenario's name has them and the seed."""
    return random.Random(request.node.name)


@pytest.fixture
def often(request, size):
    """`often(3, 60)` is 60 in the soak, unless `--size long=0` is given, and otherwise 3."""
    is_long = request.node.get_closest_marker("soak") and size("long", 1)
    return lambda short, long: long if is_long else short


@pytest.fixture
def hosts(kinds, libraries):
    return [libraries(kind) for kind in kinds]


@pytest.fixture
def tapped(hosts, folder):
    """Makes the scenario's `TappedCluster`."""
    with ExitStack() as stack:
        yield lambda *options, hosts=hosts, **setup: stack.enter_context(TappedCluster(hosts, folder, *options, **setup))
