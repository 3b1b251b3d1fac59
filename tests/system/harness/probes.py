"""What can be seen of a node from outside: its memory, its threads, its metrics, and its own copy of a database."""

import re
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from .node import Node
from .waiting import TIMEOUT, Failure, Unavailable


def has_seeded_bugs(path: Path) -> bool:
    """Whether a library or a program was built with the feature `seeded-bugs`."""
    return b"LIBDQLITE_TEST_UNCHECKED_READS" in path.read_bytes()


def status_mib(pid: int, field: str) -> float:
    """A line of /proc/PID/status, such as VmRSS."""
    found = re.search(rf"^{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    if not found:
        raise Failure(f"process {pid} has no {field}")
    return int(found[1]) / 1024


def has_thread(pid: int, text: str) -> bool:
    """Whether the name of one of the process's threads contains `text`."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # It may have just ended.
        with suppress(FileNotFoundError, ProcessLookupError):
            if text in (thread / "comm").read_text():
                return True
    return False


def peak_of(command: Sequence[str]) -> float:
    """Runs a command that must succeed. Returns its peak memory in MiB."""
    process, peak = subprocess.Popen(command, stdout=subprocess.DEVNULL), 0.0
    while process.poll() is None:
        # It may have just ended.
        with suppress(Failure):
            peak = status_mib(process.pid, "VmHWM")
        time.sleep(0.02)
    if process.returncode:
        raise Failure(f"{command}: exit status {process.returncode}")
    return peak


def metrics(address: str, page: str = "metrics", seconds: float = TIMEOUT) -> dict[str, float]:
    """The metrics at the abstract address `@NAME`, by name and labels without `node`."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(seconds)
        connection.connect("\0" + address[1:])
        connection.sendall(f"GET /{page} HTTP/1.0\r\n\r\n".encode())
        lines = [line.rpartition(" ") for line in connection.makefile() if line.startswith("dqlite_")]
    return {re.sub(r'\{node="\d+"\}|node="\d+",', "", name): float(value) for name, _, value in lines}


def dump(node: Node, database: str) -> bytes:
    """The node's own copy of a database and its WAL. `until` repeats a refusal, since a node that is behind may lack the database."""
    try:
        return b"".join(data for _, data in node.call("dump", filename=database)["files"])
    except Failure as error:
        raise Unavailable(str(error)) from None
