"""Prometheus scrapes three nodes on loopback, with the manual's configuration and the shipped rules. It takes about ten minutes.

A writer is blocked, one node stops, then the majority, and all return. The right alerts must fire, and end.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from alerts.prometheus import RULES, command, metrics_in_rules
from harness import ROOT, Busy, Failure, Node, Process, free_address, until

ALERT_TIMEOUT = 600


class Prometheus(Process):
    def __init__(self, program: list[str], folder: Path, targets: list[str]) -> None:
        example = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/operating/monitoring.md").read_text(), re.DOTALL)[0]
        config, count = re.subn(r"targets: \[.*\]", f"targets: {json.dumps(targets)}", example)
        assert count == example.count("targets") == 1, "the example's targets must all be replaced"
        (folder / "prometheus.yml").write_text(re.sub(r"/usr/share/\S+", str(RULES), config))
        self._address = free_address()
        options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address={self._address}"]
        super().__init__([*program, *options], os.environ, folder / "prometheus.log")

    def get(self, path: str) -> Any:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self._address}/api/v1/{path}", timeout=60) as answer:
            return json.load(answer)["data"]

    def values(self, metric: str) -> list[float]:
        return [float(it["value"][1]) for it in self.get(f"query?query={metric}")["result"]]

    def expect(self, what: str, names: set[str], meanwhile: Callable[[], None] = lambda: None) -> None:
        """Waits until exactly these alerts fire; without names, until none is pending either. The machine's disk may really be low."""
        start = time.monotonic()
        while time.monotonic() < start + ALERT_TIMEOUT:
            alerts = [it for it in self.get("alerts")["alerts"] if it["state"] == "firing" or not names]
            if {it["labels"]["alertname"] for it in alerts} - {"DqliteLowDiskSpace"} == names:
                print(f"{what}, after {time.monotonic() - start:.0f} s: {[it['annotations']['summary'] for it in alerts]}", flush=True)
                return
            meanwhile()
            time.sleep(1)
        raise Failure(f"{what}: {names} expected, found {alerts}")


def block_writer(leader: Node, prometheus: Prometheus) -> None:
    holder, writer = leader.open("app"), leader.open("app")
    holder.execute("BEGIN IMMEDIATE")

    def write() -> None:
        holder.execute("INSERT INTO t VALUES(1)")
        with suppress(Busy):
            writer.execute("INSERT INTO t VALUES(2)")

    prometheus.expect("a writer is blocked", {"DqliteWriterBlocked"}, write)
    holder.execute("COMMIT")


@pytest.mark.soak
@pytest.mark.lasts(600)
def test_alerts_fire_and_end_in_prometheus(cluster, folder, online):
    with online():
        program = command("prometheus")
    targets = [free_address() for _ in range(3)]
    for target in targets:
        cluster.grow(1, "--metrics", target, "--archive", str(folder / "archive"))
    cluster.wait_until_healthy()
    cluster.execute("CREATE TABLE IF NOT EXISTS t(a)")
    cluster.program.require("verify", "--servers", cluster.servers())
    prometheus = cluster.enter_context(Prometheus(program, folder, targets))
    prometheus.wait_for("Server is ready")
    until("three scraped nodes", lambda: prometheus.values("dqlite_ready") == [1, 1, 1])
    assert prometheus.values("dqlite_disk_size_bytes") == [shutil.disk_usage(folder).total] * 3
    prometheus.expect("healthy", set())

    leader, follower = cluster.leader(), cluster.followers()[0]
    follower.kill()
    block_writer(leader, prometheus)
    prometheus.expect("one node is down", {"DqliteNodeDown", "DqliteMemberLags"})
    leader.kill()
    prometheus.expect("the majority is down", {"DqliteNodeDown", "DqliteNoLeader"})
    cluster.start(leader)
    cluster.start(follower)
    prometheus.expect("all are back", set())

    unseen = metrics_in_rules() - set(prometheus.get("label/__name__/values"))
    assert unseen == {"dqlite_certificate_renewal_timestamp_seconds"}, f"only the metric of TLS may be missing: {unseen}"
    assert "Evaluating rule failed" not in prometheus.output(), prometheus.output()
