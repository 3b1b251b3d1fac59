"""The cluster of the demos in examples/, whose command lines are as short as an operator's, and are shown."""

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from .cluster import Cluster
from .node import Node
from .servers import NodeProgram


class ShownProgram(NodeProgram):
    def launch(self, node: Node, address: str, options: Sequence[str], environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        command = [*self.command, "--data", node.directory.name]
        # The directory remembers the options of the first start.
        if not node.directory.exists():
            command += ["--address", address, *options]
            print("  ", *command, flush=True)
        node.launch(command, self.environment, node.directory.parent)


@contextmanager
def three_voters(*options: str) -> Iterator[Cluster]:
    """Of the `dqlite-node` in PATH, in a temporary folder."""
    program = ShownProgram(["dqlite-node"], {"LIBDQLITE_SERVER_REFRESH_MS": "200", **os.environ})
    with tempfile.TemporaryDirectory(prefix="dqlite-demo-") as folder, Cluster(program, folder=Path(folder)) as cluster:
        cluster.grow(3, *options)
        yield cluster
