"""Many clients that each repeat a request. One thread drives them all, so they leave the processors to the node."""

from __future__ import annotations

import re
import selectors
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from .client import Client
from .waiting import Failure, Unavailable

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {})"
# A table of 4 MB, and a query that sorts it.
TABLE = f"CREATE TABLE IF NOT EXISTS t AS {NUMBERS.format(20_000)} SELECT i, randomblob(200) x FROM n"
SORT = "SELECT count(DISTINCT x) FROM t"
ENDLESS = f"{NUMBERS.format(1 << 62)} SELECT count(*) FROM n"

WATCH_SECONDS = 0.02


@dataclass
class Group:
    """Clients that send the same kind of request, whose response must fit one message."""

    clients: Sequence[Client]
    # Takes a number that differs for each request.
    sql: Callable[[int], str]
    request: str = "query_sql"
    pause: float = 0
    parameters: Sequence[int] = ()
    # The seconds that each answered request took, and that each unanswered one had waited at the end.
    times: list[float] = field(default_factory=list)
    waits: list[float] = field(default_factory=list)
    # By the failure's code; 0 stands for a lost connection.
    failures: Counter[int] = field(default_factory=Counter)


@dataclass
class Peaks:
    threads: int = 0
    resident_mib: int = 0
    mapped_mib: int = 0

    def watch(self, pid: int) -> None:
        # The process may have ended.
        with suppress(OSError, KeyError):
            status = {name: int(value) for name, value in re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text())}
            self.threads = max(self.threads, status["Threads"])
            self.resident_mib, self.mapped_mib = status["VmHWM"] >> 10, status["VmPeak"] >> 10


def running_threads(pid: int) -> int:
    """The threads that have a processor or wait for one."""
    count = 0
    for path in Path(f"/proc/{pid}/task").glob("*/stat"):
        # The thread may have ended.
        with suppress(OSError):
            count += ") R " in path.read_text()
    return count


def press(pid: int, groups: Sequence[Group], seconds: float, answers: int = 0) -> Peaks:
    """Runs the groups for this long, or until the first has had this many responses. Some requests are still unanswered then."""
    peaks, number, watched, end = Peaks(), 0, 0.0, time.monotonic() + seconds
    due = {client: (group, 0.0) for group in groups for client in group.clients}
    with selectors.DefaultSelector() as sent:
        while (now := time.monotonic()) < end and (due or sent.get_map()):
            if answers and len(groups[0].times) + sum(groups[0].failures.values()) >= answers:
                break
            for client in [client for client, (_, at) in due.items() if at <= now]:
                group, number = due.pop(client)[0], number + 1
                try:
                    client.send(group.request, db=0, sql=group.sql(number), params=group.parameters)
                    sent.register(client, selectors.EVENT_READ, (client, group, time.monotonic()))
                except Unavailable:
                    group.failures[0] += 1
            wake_at = min([now + WATCH_SECONDS, *(at for _, at in due.values())])
            for key, _ in sent.select(max(0, wake_at - time.monotonic())):
                client, group, began = sent.unregister(key.fileobj).data
                if _receive(client, group, began):
                    due[client] = group, time.monotonic() + group.pause
            if now >= watched + WATCH_SECONDS:
                peaks.watch(pid)
                watched = now
        for _, group, began in (key.data for key in sent.get_map().values()):
            group.waits.append(time.monotonic() - began)
    peaks.watch(pid)
    return peaks


def _receive(client: Client, group: Group, began: float) -> bool:
    """Returns whether the connection is still open."""
    try:
        client.receive()
        group.times.append(time.monotonic() - began)
    except Failure as error:
        group.failures[error.code or 0] += 1
        return bool(error.code)
    return True
