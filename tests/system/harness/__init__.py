"""Starts nodes and clusters for system tests and benchmarks, with delays and cuts between the nodes.

A script puts `tests/system` on `sys.path` and imports from here:

    with workspace() as folder, Network(round_trip_ms=10) as network:
        with Cluster(Library("dist/dev", folder), network) as cluster:
            nodes = [cluster.add(folder / name) for name in "abc"]
            network.cut(1, 2)
            network.cut(1, 3)
            cluster.on_leader(lambda leader: leader.open("app").execute("CREATE TABLE IF NOT EXISTS t(a)"), nodes[1:])

Every wait is for a condition and has a time limit. Whatever goes wrong raises `Failure`.
"""

from .client import Client, Value
from .cluster import Cluster
from .installation import Installation
from .machine import enter_private_network, free_address, require_free, workspace
from .network import Network
from .node import Library, Node
from .skips import skip
from .tools import ROOT
from .waiting import Failure, until

__all__ = [
    "ROOT",
    "Client",
    "Cluster",
    "Failure",
    "Installation",
    "Library",
    "Network",
    "Node",
    "Value",
    "enter_private_network",
    "free_address",
    "require_free",
    "skip",
    "until",
    "workspace",
]
