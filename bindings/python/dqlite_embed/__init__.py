"""SQLite, replicated with Raft, inside a Python program.

    node = dqlite_embed.Node("data")
    db = node.connect("app")            # a sqlite3.Connection
"""

import atexit
import json
import math
import os
import sqlite3
import sys
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal

from ._corrections import correct_connect
from ._library import Error, call, call_interruptibly

__all__ = ["Error", "Health", "Member", "Node"]

type _Path = str | os.PathLike[str]
type _Duration = float | str | timedelta | None
type _Mode = Literal["ro", "rw", None]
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
        peers: str | Iterable[str] | None = None,
        bind: str | None = None,
        cert: _Path | None = None,
        key: _Path | None = None,
        ca: _Path | None = None,
        archive: _Path | None = None,
        config: _Path | None = None,
        timeout: float | timedelta | None = None,
        attach_only: bool = False,
        **options: _Path | float | timedelta | Iterable[_Path] | None,
    ) -> None:
        """Starts the node, or attaches to the one that runs in `directory`.

        The options are those of `dqlite-node`, with `_` for `-`, and the directory keeps them. An empty node waits for
        its peers, for at most `timeout` seconds.

        With `attach_only`, this never creates a cluster or runs the node. It fails if no process runs the node, or waits
        for one if there is a `timeout`.
        """
        options.update(address=address, peers=peers, bind=bind, cert=cert, key=key, ca=ca, archive=archive, config=config)
        options.update(timeout=None if timeout is None else _seconds(timeout), attach_only=bool(attach_only))
        self._directory = directory
        self._number: int = call_interruptibly("start", os.fsencode(directory), json.dumps(options, default=_encode))
        _running.add(self._number)
        correct_connect()

    def database(
        self,
        name: str,
        *,
        provisional: bool = False,
        stale: _Duration = None,
        mode: _Mode = None,
        wait: _Duration = None,
        connect: _Duration = None,
    ) -> str:
        """The path under which `sqlite3` opens a database of the cluster. A copy of that file is not a backup.

        With `provisional`, write transactions build on commits that are still being replicated. That is faster with many
        writers, but only a successful commit is certain: an error, or a read before a rollback, may rest on a lost commit.

        Reads may return data that is `stale` old. `mode="ro"` refuses writes. `wait` limits the wait for the write lock
        on a connection with `timeout=0`, and `connect` the search for a leader. A duration is a number of seconds, a
        `timedelta`, or a text such as "500ms". `stale` and `connect` may be "forever".
        """
        given = {"stale": stale, "mode": mode, "wait": wait, "connect": connect, "provisional": provisional or None}
        options = {key: "forever" if value == math.inf else value for key, value in given.items() if value is not None}
        return os.fsdecode(call("database", self._number, name, json.dumps(options, default=_encode) if options else None))

    def connect(
        self,
        name: str,
        *,
        provisional: bool = False,
        stale: _Duration = None,
        mode: _Mode = None,
        wait: _Duration = None,
        connect: _Duration = None,
        **keywords: Any,
    ) -> sqlite3.Connection:
        """Opens a database of the cluster, with the options of `database`. Further keywords go to `sqlite3.connect`."""
        if wait is not None:
            # The default busy handler would take precedence.
            keywords.setdefault("timeout", 0)
        path = self.database(name, provisional=provisional, stale=stale, mode=mode, wait=wait, connect=connect)
        return sqlite3.connect(path, **keywords)

    def databases(self) -> list[str]:
        """The names of the cluster's databases, sorted. A database exists from its first write."""
        return json.loads(call("databases", self._number))

    def delete_database(self, name: str) -> None:
        """Deletes a database on all members, if it exists. Removing its path deletes no data."""
        call("delete_database", self._number, name)

    def wait_until_ready(self, timeout: float | timedelta | None = None) -> None:
        """Waits until the node has a leader, has caught up and has its role."""
        call_interruptibly("ready", self._number, math.inf if timeout is None else _seconds(timeout))

    def health(self) -> Health:
        """The problems of the cluster, by the same checks as `dqlite-node status`."""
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


def _seconds(time: float | timedelta) -> float:
    if isinstance(time, timedelta):
        return time.total_seconds()
    # JSON has no infinity.
    return sys.maxsize if time == math.inf else time


def _encode(value: object) -> object:
    """A value of a type that JSON lacks. A duration gets a unit, since that of a bare number depends on the option."""
    if isinstance(value, timedelta):
        return f"{math.ceil(value / timedelta(milliseconds=1))}ms"
    if isinstance(value, (bytes, os.PathLike)):
        return os.fsdecode(value)
    if isinstance(value, Iterable):
        return list(value)
    raise TypeError(f"an option cannot be of the type {type(value).__name__}")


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
