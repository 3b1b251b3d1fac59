"""What the scenarios of archives and feeds begin with."""

import datetime
from typing import Any

from .client import Client
from .cluster import Cluster
from .node import Node


def first_node(cluster: Cluster, *options: str, name: str = "node", **setup: Any) -> tuple[Node, Client]:
    """A node that founds a cluster, and a connection to its database `app`, which has the table `t`."""
    founding = setup.get("host", cluster.program).options_to_join([]) or []
    node = cluster.start(cluster.new(directory=name, **setup), *founding, *options)
    cluster.execute("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a)", among=[node])
    return node, node.open("app")


def now() -> str:
    return datetime.datetime.now(datetime.timezone.utc).isoformat()
