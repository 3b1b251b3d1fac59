"""Kills leaders under calls that discard the result of their commit. Their rows survive only if the next leader takes them first."""

import itertools
import re
from contextlib import ExitStack

from harness import Process, free_address, until

SCHEMA = "CREATE TABLE rivals(n); CREATE TABLE notes(id INTEGER PRIMARY KEY, body DEFAULT 'written')"


def check_acknowledged_rows(command, server, folder, kills):
    """`command DIRECTORY ADDRESS PEERS FIRST_ID` runs a node and a rival writer, and prints `acknowledged ID` for each note."""
    peers, first_ids = [free_address() for _ in range(3)], itertools.count(0, 1_000_000)
    processes, servers = [Process([], {}, folder / f"writer{n}.log") for n in range(3)], ",".join(peers)

    def start(n):
        processes[n].launch([*command, folder / f"data{n}", peers[n], servers, str(next(first_ids))], server.environment)

    def wait_for_rows(writers):
        for process, count in [(it, it.output().count("acknowledged")) for it in writers]:
            process.wait_for("acknowledged", count + 3)

    with ExitStack() as stack:
        for n, process in enumerate(processes):
            stack.enter_context(process)
            start(n)
        server.wait_until_healthy(peers)
        server.sql(servers, SCHEMA)
        for _ in range(kills):
            wait_for_rows(processes)
            leader = peers.index(until("a leader", lambda: server.status(peers)["leader"]))
            processes[leader].kill()
            wait_for_rows(processes[:leader] + processes[leader + 1 :])
            start(leader)
            server.wait_until_healthy(peers)
        logs = "".join(process.log() for process in processes)
        acknowledged = set(re.findall(r"acknowledged (\d+)\n", logs))
        missing = acknowledged - set(server.sql(servers, "SELECT id FROM notes WHERE body = 'written'"))
        rivals = int(server.sql(servers, "SELECT count(*) FROM rivals")[0])
    print(f"{kills} kills, {len(acknowledged)} acknowledged rows, {len(missing)} missing, {rivals} rows of rivals")
    assert not missing, f"acknowledged, but missing: {sorted(missing)}"
    assert rivals >= kills and "panicked" not in logs and "Traceback" not in logs
