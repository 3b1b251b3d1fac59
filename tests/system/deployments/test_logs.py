"""Nodes whose standard error is a full pipe."""

import os
import re
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from harness import free_address, until
from harness.probes import has_thread


class FullPipe(ExitStack):
    """`wrapper` runs a command with this pipe as its standard error."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        os.mkfifo(folder / "pipe")
        self.wrapper = ["sh", "-c", 'exec "$@" 2>"$0"', str(folder / "pipe")]
        self._descriptor, self._text = os.open(folder / "pipe", os.O_RDWR | os.O_NONBLOCK), b""
        self.callback(os.close, self._descriptor)
        with suppress(BlockingIOError):
            while True:
                os.write(self._descriptor, b"\n" * 512)

    def read(self) -> str:
        """All that was written so far."""
        with suppress(BlockingIOError):
            while True:
                self._text += os.read(self._descriptor, 1 << 16)
        return self._text.decode(errors="replace")


def dropped_lines(metrics: str) -> int:
    with closing(HTTPConnection(metrics, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        return int(re.findall(r"^dqlite_dropped_log_lines_total\S* (\d+)", connection.getresponse().read().decode(), re.MULTILINE)[0])


def test_a_host_drops_and_counts_unread_lines(cluster, c_host) -> None:
    address, metrics = free_address(), free_address()
    variables = {"LIBDQLITE_TRACE": "0", "LIBDQLITE_METRICS": metrics}
    with FullPipe(cluster.folder) as pipe, cluster.serve("data", address, host=c_host, environment=variables, wrapper=pipe.wrapper) as node:

        def overflows() -> bool:
            for _ in range(200):
                node.call("leader")
            return dropped_lines(metrics) > 0

        until("dropped lines", overflows)
        cluster.program.sql(address, "CREATE TABLE t(a)")
        until("their number in the log", lambda: sum(map(int, re.findall(r"(\d+) log lines were dropped", pipe.read()))) == dropped_lines(metrics))


def test_a_server_starts_and_stops_with_an_unread_log(cluster) -> None:
    address = free_address()
    # The node warns of this variable before it starts the library.
    options, overridden = ["--address", address, "--new-cluster", "--memory", "16"], {"LIBDQLITE_MEMORY_MIB": "32"}
    with FullPipe(cluster.folder) as pipe:
        with cluster.program.serve(cluster.folder / "data", address, *options, environment=overridden, wrapper=pipe.wrapper, wait=False) as node:
            cluster.program.sql(address, "CREATE TABLE t(a)")
            node.stop()
        assert pipe.read().strip() == "", "the log"


def test_a_fatal_error_waits_for_the_reader(cluster) -> None:
    with FullPipe(cluster.folder) as pipe, cluster.program.serve(cluster.folder / "data", "", wrapper=pipe.wrapper, wait=False) as node:
        until("the queued error", lambda: has_thread(node.pid, "dqlite-log"))
        until("the error", lambda: "has no node" in pipe.read())
        until("the exit", lambda: node.exit_status() == 1)
