"""Counts and outcomes that several lives take, in ways that a busy machine does not disturb."""

import os
import re
import signal
import time
from contextlib import suppress
from pathlib import Path

from harness import Failure, until
from harness.probes import status_mib
from harness.waiting import TIMEOUT

DESCRIPTORS, THREADS, MEMORY = "descriptors", "threads", "peak memory, MiB"
MESSAGES, SYNCS, COMMIT_DIALS = "messages per commit", "syncs per commit", "dials per commit"
COMMITS, HEARTBEAT_SECONDS = 12, 0.5
# More dials than this show only how many handshakes the machine can make.
IDLE_SECONDS, IDLE_DIALS_MAX = 10, 60
IDLE_DIALS = f"dials in {IDLE_SECONDS} idle seconds, up to {IDLE_DIALS_MAX}"

WARNING = re.compile(r"^.*?\b(?:WARN|ERROR)\b +(?:\S+:\d+:? +)?(.*)", re.MULTILINE)
# These depend on the machine's speed, or on the moment at which a life starts or stops another node.
BY_CHANCE = re.compile(
    "slow statement|has delayed a commit|commits have waited for|the disk is much slower|no leader is known for"
    "|does not answer$|cannot be reached: (Connection refused|it closed the connection)|^the start in .* is waiting|the cluster was not found yet"
)
# A dial that meets a stopping node can be reset.
RESET = "cannot be reached: Connection reset"


def usage(processes):
    """That of the process that uses most. Descriptors and threads count if they last for a second, which leaves out periodic work."""
    pids = [process.pid for process in processes]
    before = {pid: (descriptors(pid), threads(pid)) for pid in pids}
    time.sleep(1)
    return {
        DESCRIPTORS: max(len(before[pid][0] & descriptors(pid)) for pid in pids),
        THREADS: max(len(before[pid][1] & threads(pid)) for pid in pids),
        MEMORY: round(max(status_mib(pid, "VmHWM") for pid in pids)),
    }


def descriptors(pid):
    """Each with what it refers to, since numbers are used again."""
    found = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            found.add((link.name, os.readlink(link)))
    return found


def threads(pid):
    return set(os.listdir(f"/proc/{pid}/task"))


def dials():
    """The TCP connections that were opened in this network namespace."""
    names, values = (line.split() for line in Path("/proc/thread-self/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
    return int(values[names.index("ActiveOpens")])


def idle_dials():
    before = dials()
    time.sleep(IDLE_SECONDS)
    return {IDLE_DIALS: min(dials() - before, IDLE_DIALS_MAX)}


def commit_costs(cluster, leader, commit):
    """The leader's messages, and the syncs and dials of all nodes.

    Each commit reaches all members before the next, so that none are batched. Heartbeats and other periodic work only add to a
    commit's count, so the result is the second lowest. The lowest may lack a message that was counted late.
    """

    def total(metrics, name):
        return sum(value for key, value in metrics.items() if key.startswith(name))

    def replicated():
        metrics = cluster.metrics(leader)
        matches = {value for key, value in metrics.items() if key.startswith("dqlite_peer_match_index")}
        return matches == {metrics.get("dqlite_last_index")} and metrics

    def message_count():
        return total(until("the last commit on all members", replicated), "dqlite_peer_messages_total")

    def sync_count():
        return sum(total(cluster.metrics(node), "dqlite_sync_seconds_count") for node in cluster)

    costs, synced, undisturbed, deadline = [], sync_count(), 0.0, time.monotonic() + TIMEOUT
    while len(costs) < COMMITS or (undisturbed < COMMITS and time.monotonic() < deadline):
        begun, before = time.monotonic(), (message_count(), synced, dials())
        commit()
        dialled, sent = dials(), message_count()
        # The chance that no heartbeat fell into this commit. A busy machine thus makes more commits.
        undisturbed += max(0, 1 - (time.monotonic() - begun) / HEARTBEAT_SECONDS)
        synced = sync_count()
        costs.append([after - earlier for after, earlier in zip((sent, synced, dialled), before)])
    messages, syncs, dialled = (int(sorted(it)[1]) for it in zip(*costs))
    if not messages or not syncs:
        raise Failure(f"the metrics show {messages} messages and {syncs} syncs for a commit")
    return {MESSAGES: messages, SYNCS: syncs, COMMIT_DIALS: dialled}


def settled(verdict, expected):
    """The verdict once it is the expected one, or else the last."""
    seen = []
    try:
        until(expected, lambda: seen.append(verdict()) or seen[-1] == expected)
    except Failure:
        if not seen:
            raise
    return seen[-1]


def stop(process):
    """Stops it as a service manager does. Returns its exit status as an outcome."""
    process.send_signal(signal.SIGTERM)
    return str(process.wait())


def distinct(outcomes):
    return "; ".join(sorted({str(it) for it in outcomes}))


def warnings(folder, before_stops=None):
    """The kinds of warnings and errors in the logs of a run. A reset dial counts only if it is in `before_stops`, an earlier result."""
    lines = [line for log in folder.glob("*.log") for line in WARNING.findall(log.read_text(errors="replace"))]
    kinds = {general(line.replace(str(folder), "")) for line in lines if not BY_CHANCE.search(line)}
    return sorted(kind for kind in kinds if RESET not in kind or before_stops is None or kind in before_stops)


def general(text):
    """Without numbers, IDs and addresses, which differ between runs."""
    return re.sub(r"\b(?:\w*\d\w*|[a-f]{8,})\b(?:[-+.:]\w+)*", "N", text)
