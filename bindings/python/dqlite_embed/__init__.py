"""SQLite, replicated with Raft, inside a Python program.

    node = dqlite_embed.Node("data")
    db = node.connect("app")            # a sqlite3.Connection
"""

from __future__ import annotations

import atexit
import json
import math
import os
import sqlite3
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal, Union

from ._library import Error, call, call_interruptibly

__all__ = ["Error", "Health", "Member", "Node"]

_Path = Union[str, os.PathLike[str]]
_running: set[int] = set()


@dataclass(frozen=True)
class Health:
    """The state of a node and its cluster at one moment."""

    healthy: bool
    """The node is ready, and no problem is known."""
    ready: bool
    """The node does its part. Another member may be down."""
    problems: list[str]


@dataclass(frozen=True)
class Member:
    """A node of the cluster."""

    id: int
    address: str
    role: Literal["voter", "stand-by", "spare"]


class Node:
    """A node of a cluster, which runs until `stop` or the end of the program. Threads may share it."""

    def __init__(
        self,
        directory: _Path,
        *,
        address: str | None = None,
        peers: Sequence[str] | None = None,
        bind: str | None = None,
        cert: _Path | None = None,
        key: _Path | None = None,
        ca: _Path | None = None,
        archive: _Path | None = None,
        config: _Path | None = None,
        timeout: float | None = None,
        **options: _Path | float | Sequence[_Path] | None,
    ) -> None:
        """Starts the node, or attaches to the one that runs in `directory`.

        The options are those of `dqlite-node`, with `_` for `-`, and the directory keeps them. An empty node waits for
        its peers, for at most `timeout` seconds.
        """
        options.update(address=address, peers=peers, bind=bind, cert=cert, key=key, ca=ca, archive=archive, config=config)
        options.update(timeout=None if timeout == math.inf else timeout)
        self._directory = directory
        self._number: int = call_interruptibly("start", os.fsencode(directory), json.dumps(options, default=os.fsdecode))
        _running.add(self._number)

    def database(self, name: str, *, stale: float | str | None = None) -> str:
        """The path under which `sqlite3` opens a database of the cluster. A copy of that file is not a backup.

        With `stale`, in seconds or as "500ms" or "forever", reads may return data of that age.
        """
        return os.fsdecode(call("database", self._number, name, json.dumps({"stale": "forever" if stale == math.inf else stale})))

    def connect(self, name: str, *arguments: Any, stale: float | str | None = None, **keywords: Any) -> sqlite3.Connection:
        """Opens a database of the cluster. Further arguments go to `sqlite3.connect`."""
        return sqlite3.connect(self.database(name, stale=stale), *arguments, **keywords)

    def wait_until_ready(self, timeout: float | None = None) -> None:
        """Waits until the node has a leader, has caught up and has its role."""
        call_interruptibly("ready", self._number, math.inf if timeout is None else timeout)

    def health(self) -> Health:
        """The problems that this node and its leader know."""
        return Health(**json.loads(call("health", self._number)))

    def members(self) -> list[Member]:
        """The members as the leader lists them; without a leader, as this node last knew them."""
        return json.loads(call("members", self._number), object_hook=_member)

    def leader(self) -> Member | None:
        """None if no leader answers within two seconds."""
        return json.loads(call("leader", self._number), object_hook=_member)

    @property
    def attached(self) -> bool:
        """Whether another process, or another `Node`, runs the node of this directory."""
        return bool(call("attached", self._number))

    def stop(self) -> None:
        """Hands leadership over, finishes the archive and stops the node. If it is attached, the node goes on."""
        _running.discard(self._number)
        call("stop", self._number)

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<dqlite_embed.Node in {os.fspath(self._directory)!r}>"

    def __reduce__(self) -> str:
        # In another process, the number would mean another node.
        raise TypeError("a Node cannot be copied or pickled: create another one on the same directory")


def _member(fields: dict[str, Any]) -> Member:
    return Member(int(fields["id"]), fields["address"], fields["role"])


@atexit.register
def _stop_after_interrupt() -> None:
    """The library stops its nodes at the exit, after all Python code. But after Ctrl-C, Python ends with a signal."""
    if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
        for number in sorted(_running, reverse=True):
            # The node logs its errors.
            with suppress(Error):
                call("stop", number)
