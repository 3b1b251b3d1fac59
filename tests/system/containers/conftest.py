import subprocess

import pytest
from containers.engine import PATH, Engine
from harness import Missing, require

TRIAL = "ip link add name one type bridge && ip link add name two type veth && unshare --mount --pid --fork unshare --map-user=1 --root=/ nsenter --version"


@pytest.fixture
def engine(folder, dist, program_path, private_network):
    require("curl", "unshare")
    if subprocess.run(["unshare", "--net", "sh", "-c", TRIAL], env={"PATH": PATH}, capture_output=True, check=False).returncode:
        raise Missing("namespaces with a bridge cannot be made")
    with Engine(folder, dist, program_path) as made:
        yield made
