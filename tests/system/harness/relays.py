"""Delay between nodes for benchmarks. The proxies of a `Network` would compete with Python clients for the interpreter."""

from __future__ import annotations

from contextlib import ExitStack, closing

from .tools import nodes


class Relays:
    """A process of `benches/relay` in front of each node, until the end of the `with` block. Links cannot be cut."""

    def __init__(self, round_trip_ms: float) -> None:
        self._program, self._round_trip_ms, self._running = nodes.build_load("relay"), round_trip_ms, ExitStack()

    def __enter__(self) -> Relays:
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def route(self, _node_id: int, address: str, target: str) -> None:
        """Listens at `address` for the node that listens at `target`."""
        self._running.enter_context(closing(nodes.Relay(self._program, self._round_trip_ms, [(address, target)])))
