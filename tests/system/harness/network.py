"""A proxy in front of each node, which delays and cuts the links between nodes.

The proxy listens at the address that the cluster knows. The first request on a connection, CONNECT, names the node that
opened it. A cut link holds its bytes back and closes nothing, like a network that drops packets.
"""

import asyncio
import struct
import threading
from collections.abc import Coroutine
from contextlib import ExitStack, closing, suppress
from typing import Any

# The protocol version, the header of the first request, and its first word: a node ID if the request is CONNECT.
GREETING = struct.Struct("<8x4xB3xQ")
CONNECT = 11
# Each direction of a connection holds at most CHUNKS_MAX reads of CHUNK_BYTES. Then the sender has to wait.
CHUNK_BYTES, CHUNKS_MAX = 1 << 16, 256

Link = frozenset[int]


class Network:
    """The proxies of one cluster. They run on a thread of their own until the end of the `with` block."""

    def __init__(self, round_trip_ms: float) -> None:
        self._one_way = round_trip_ms / 2000
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        # Only that thread touches these.
        self._servers: list[asyncio.Server] = []
        # The event of a cut link is set when it is restored.
        self._cut: dict[Link, asyncio.Event] = {}

    def __enter__(self) -> "Network":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def route(self, node_id: int, address: str, target: str) -> None:
        """Listens at `address` for the node that listens at `target`."""
        self._run(self._listen(node_id, address, target))

    def cut(self, one: int, other: int) -> None:
        """Cuts the link between two nodes in both directions."""
        self._run(self._add_cut(frozenset((one, other))))

    def heal(self) -> None:
        """Restores all links."""
        self._run(self._clear_cuts())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _add_cut(self, link: Link) -> None:
        self._cut.setdefault(link, asyncio.Event())

    async def _clear_cuts(self) -> None:
        while self._cut:
            self._cut.popitem()[1].set()

    async def _close(self) -> None:
        for server in self._servers:
            server.close()
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _listen(self, node_id: int, address: str, target: str) -> None:
        async def serve(near_in: asyncio.StreamReader, near_out: asyncio.StreamWriter) -> None:
            # Nodes die and restart: a connection may fail at any point.
            with suppress(OSError, EOFError, asyncio.CancelledError), ExitStack() as streams:
                streams.enter_context(closing(near_out))
                greeting = await near_in.readexactly(GREETING.size)
                request, sender = GREETING.unpack(greeting)
                link = frozenset((node_id, sender) if request == CONNECT else ())
                far_in, far_out = await asyncio.open_connection(*_split(target))
                streams.enter_context(closing(far_out))
                await asyncio.gather(self._forward(link, near_in, far_out, greeting), self._forward(link, far_in, near_out, b""))

        self._servers.append(await asyncio.start_server(serve, *_split(address)))

    async def _forward(self, link: Link, source: asyncio.StreamReader, sink: asyncio.StreamWriter, first: bytes) -> None:
        """Copies one direction of a connection, `first` before the rest. The end of the stream is delayed like its bytes."""
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)

        async def receive() -> None:
            with suppress(OSError):
                chunk = first or await source.read(CHUNK_BYTES)
                while chunk:
                    await chunks.put((self._loop.time() + self._one_way, chunk))
                    chunk = await source.read(CHUNK_BYTES)
            await chunks.put((self._loop.time() + self._one_way, b""))

        receiving = asyncio.create_task(receive())
        try:
            while True:
                due, chunk = await chunks.get()
                await asyncio.sleep(due - self._loop.time())
                while link in self._cut:
                    await self._cut[link].wait()
                if not chunk:
                    sink.close()
                    return
                sink.write(chunk)
                await sink.drain()
        finally:
            receiving.cancel()


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
