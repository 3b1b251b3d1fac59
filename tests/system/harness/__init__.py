"""Starts nodes and clusters for system tests and benchmarks, with delays and cuts between the nodes.

Scenarios get all this from the fixtures in `tests/system/conftest.py`. A script puts `tests/system` on `sys.path` and imports from here:

    with workspace() as folder, Network(round_trip_ms=10) as network:
        with Cluster(Library("dist/dev", folder), network) as cluster:
            nodes = [cluster.add(folder / name) for name in "abc"]
            network.cut(1, 2)
            network.cut(1, 3)
            cluster.on_leader(lambda leader: leader.open("app").execute("CREATE TABLE IF NOT EXISTS t(a)"), nodes[1:])

The same for `dqlite-node`:

    program = NodeProgram(["dist/dev/dqlite-node"], {**os.environ, "LD_LIBRARY_PATH": "dist/dev"})
    with workspace() as folder, Cluster(program, folder=folder) as cluster:
        cluster.grow(3, "--pages", "write")
        program.require("sql", "--servers", cluster.servers(), "app", "CREATE TABLE t(a)")

Every wait is for a condition and has a time limit. Whatever goes wrong raises `Failure`.
"""

from .client import Busy, Client, Value
from .cluster import Cluster
from .installation import Installation
from .machine import compile_shim, enter_private_network, free_address, require_free, workspace
from .machines import Machines
from .membership import make_voter, on_leader
from .network import Network
from .node import GoApp, Library, Node
from .process import Process
from .relays import Relays
from .servers import NodeProgram
from .skips import require, skip
from .tools import ROOT
from .waiting import Failure, Missing, Unavailable, retry, until

__all__ = [
    "ROOT",
    "Busy",
    "Client",
    "Cluster",
    "Failure",
    "GoApp",
    "Installation",
    "Library",
    "Machines",
    "Missing",
    "Network",
    "Node",
    "NodeProgram",
    "Process",
    "Relays",
    "Unavailable",
    "Value",
    "compile_shim",
    "enter_private_network",
    "free_address",
    "make_voter",
    "on_leader",
    "require",
    "require_free",
    "retry",
    "skip",
    "until",
    "workspace",
]
