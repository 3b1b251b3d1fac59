"""Nodes whose addresses only their host can dial, and commands that reach them with `--data`."""

import sys
from pathlib import Path

from harness import Node, NodeProgram, free_address, retry

FILE = "dqlite-access"


def tunnelled(bind: str) -> str:
    return "member/" + bind.rpartition(":")[2]


def start_host(cluster, node_id: int = 1, bind: str = "", address: str = "", **variables: str) -> Node:
    """Starts `tunnel_host.py` in the folder that is named after the ID."""
    bind, data = bind or free_address(), cluster.folder / str(node_id)
    data.mkdir(exist_ok=True)
    script, library = Path(__file__).with_name("tunnel_host.py"), Path(cluster.program.environment["LD_LIBRARY_PATH"], "libdqlite.so.0")
    words = [sys.executable, script, library, node_id, address or tunnelled(bind), bind, data]
    return Node([str(word) for word in words], {**cluster.program.environment, **variables}, data, bind)


def sql(cluster, data: Path, text: str = "SELECT 1") -> list[str]:
    """The text must be safe to repeat, since the leader may change."""
    return retry(text, lambda: cluster.program.attempt("sql", "--data", data, "--format", "csv", "app", text)).splitlines()[1:]


def expect_refusal(program: NodeProgram, data: Path, reason: str) -> None:
    program.refuse(reason, "sql", "--data", data, "app", "SELECT 1")
