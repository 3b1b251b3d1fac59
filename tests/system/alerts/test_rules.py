"""Unit tests of the Prometheus rules, with promtool. Each case changes a healthy cluster, and names all alerts that must fire.

Also checks that the rules use only metrics that exist, and that the manual has each alert and its remedy.
"""

from __future__ import annotations

import json
import re
import subprocess
from typing import Any

import pytest
from alerts.prometheus import RULES, command, metrics_in_rules
from harness import ROOT

# A series is "NODE METRIC LABEL...". Its values are in promtool's notation, one every 30 s; a number stays constant.
Series = dict[str, Any]
NODES = "123"
STEPS = 40
EVERY_NODE: Series = {
    "scraped": 1,
    "up": 1,
    "available": 1,
    "ready": 1,
    **{f"problem problem={kind}": 0 for kind in ("disk_stalled", "damaged", "low_disk_space", "no_commits")},
    "release": 5,
    "leader": 0,
    "term": 2,
    "commit_index": "100000+100000x40",
    "disk_size_bytes": 10**10,
    "disk_free_bytes": 2 * 10**9,
    "snapshot_bytes": 0,
    "write_lock_wait_oldest_seconds": 0,
    "archive_due_timestamp_seconds": "30+30x40",
    "verify_findings check=storage": 0,
    "certificate_renewal_timestamp_seconds": 10**6,
}


def on(nodes: str, series: Series) -> Series:
    return {f"{node} {name}": values for node in nodes for name, values in series.items()}


HEALTHY: Series = {
    **on(NODES, EVERY_NODE),
    "1 leader": 1,
    # Many entries behind, but only for a moment.
    **{f"1 peer_match_index peer={peer}": "90000+100000x40" for peer in "23"},
    **{f"1 peer_reachable peer={peer}": 1 for peer in "23"},
}


def stopped(nodes: str) -> Series:
    return {**{name: None for name in HEALTHY if name[0] in nodes}, **on(nodes, {"scraped": "1 0x40", "up": "1 stale"})}


LEADERLESS = on(NODES, {"leader": 0, "ready": 0})
REPLACED = {**stopped(NODES), **on(NODES, {"scraped": "1 stale"})}
# The changes, and the alerts that fire at some minutes.
CASES: dict[str, tuple[Series, dict[int, str]]] = {
    "a healthy cluster under load": ({}, {0: "", 20: ""}),
    "the majority stops": ({**LEADERLESS, **stopped("12")}, {0: "", 1: "NoLeader", 6: "NoLeader NodeDown"}),
    "all nodes stop": (stopped(NODES), {20: "NoLeader NodeDown"}),
    "new pods wait": ({**REPLACED, **on("4", {"scraped": 1, "up": 0, "ready": 0})}, {20: "NoLeader NodeDown"}),
    "new pods do not start": ({**REPLACED, "4 scraped": 0}, {20: "NoLeader"}),
    "the cluster is deleted, and its job has other targets": ({**REPLACED, "4 scraped": 1}, {20: ""}),
    "a disk hangs": ({"3 problem problem=disk_stalled": 1}, {1: "", 2: "NodeUnhealthy"}),
    "most disks hang": (on(NODES, {"problem problem=no_commits": 1}), {0: "", 1: "NoLeader"}),
    "the leader commits nothing": ({**on(NODES, {"release": 10}), "1 problem problem=no_commits": 1}, {1: "NoLeader"}),
    "a follower's view is old": ({**on(NODES, {"release": 10}), "3 problem problem=no_commits": 1}, {1: ""}),
    "a damaged database": ({"3 problem problem=damaged": 1}, {0: "BadReplica"}),
    "a diverged node": ({"3 problem problem=diverged": 1}, {0: "BadReplica"}),
    "a recovery has dropped writes": ({"3 problem problem=dropped_writes": 1}, {0: "BadReplica"}),
    "two leaders": ({"1 problem problem=other_leader": 1}, {0: "BadReplica"}),
    "the leader finds a member late": ({"1 peer_problem peer=3 problem=lags": 1}, {4: "", 5: "MemberLags"}),
    "the first snapshot would not fit": ({"2 problem problem=low_disk_space": 1}, {5: "LowDiskSpace"}),
    "one election": ({**on(NODES, {"ready": "1 0 0 1x40"}), "1 leader": "1 0 0 1x40"}, {1: "", 2: ""}),
    "a C node leads": ({"1 leader": 0}, {10: ""}),
    "only another cluster has a leader": ({**LEADERLESS, "4 leader cluster=other": 1}, {2: "NoLeader"}),
    "a spare is not ready": ({"3 ready": 0, "3 problem problem=no_leader": 1}, {10: ""}),
    "another kind of target is down": ({"4 scraped job=web": 0}, {10: ""}),
    "a node hangs": ({"3 up": 0}, {4: "", 5: "NodeDown"}),
    "a fatal error": ({"3 available": 0}, {5: "NodeDown"}),
    "six elections": (on(NODES, {"term": "2+1x6 8x40"}), {2: "", 3: "RepeatedElections", 20: ""}),
    "a rolling restart": (on(NODES, {"term": "2+1x5 7x40"}), {5: ""}),
    "a node joins in a high term": ({"3 term": "0 900x40"}, {5: ""}),
    "a slow follower": ({"1 peer_match_index peer=3": "0+50000x40"}, {5: "", 8: "MemberLags"}),
    "a follower does not answer": ({"1 peer_reachable peer=3": "0x12 1x28"}, {4: "", 5: "MemberLags", 7: ""}),
    "an idle cluster": (on("1", {"commit_index": 7, "peer_match_index peer=2": 7}), {10: ""}),
    "9% of the disk is free": ({"2 disk_free_bytes": 9 * 10**8}, {4: "", 5: "LowDiskSpace"}),
    "no snapshot fits": ({"2 snapshot_bytes": 2 * 10**9}, {5: "LowDiskSpace"}),
    "one long transaction after another": ({"1 write_lock_wait_oldest_seconds": "9 1 9 1 9 1 0x30"}, {1: "", 2: "WriterBlocked", 5: ""}),
    "a transaction never ends": ({"1 write_lock_wait_oldest_seconds": "0+30x40"}, {2: "", 3: "WriterBlocked"}),
    "one writer waits once": ({"1 write_lock_wait_oldest_seconds": "9 0x40"}, {1: "", 2: ""}),
    "the archiver stops": (on(NODES, {"archive_due_timestamp_seconds": 30}), {5: "", 6: "ArchiveStale"}),
    "one node misses the archiver": ({"3 archive_due_timestamp_seconds": 1}, {10: ""}),
    "no archive and no TLS": (on(NODES, {"archive_due_timestamp_seconds": None, "certificate_renewal_timestamp_seconds": None}), {10: ""}),
    "a finding": ({"2 verify_findings check=storage": "1 1 0x40"}, {0: "VerifyFailed", 1: ""}),
    "a late renewal": ({"2 certificate_renewal_timestamp_seconds": "90x5 9000x30"}, {1: "", 2: "CertificateExpires", 3: ""}),
}
# These have one value every two hours.
ONE_NODE = on("1", {"up": 1, "release": 5})
SLOW_CASES: dict[str, tuple[Series, dict[int, str]]] = {
    "daily verification": ({"1 verify_timestamp_seconds": "1x11 86400x11 172800x11"}, {60 * 60: ""}),
    "verification ends": ({"1 verify_timestamp_seconds": 1}, {48 * 60: "", 52 * 60: "VerifyOverdue"}),
    "never verified": ({}, {46 * 60: "", 52 * 60: "VerifyOverdue"}),
    "never verified completely": ({"1 verify_timestamp_seconds": 0}, {46 * 60: "", 52 * 60: "VerifyOverdue"}),
    "a release without verification": ({"1 release": None}, {52 * 60: ""}),
}


def input_series(key: str, values: int | str) -> dict[str, str]:
    node, metric, *more = key.split()
    name, own = ("up", {}) if metric == "scraped" else (f"dqlite_{metric}", {"node": node})
    labels = {"job": "db", "instance": f"host{node}", **own, **dict(label.split("=") for label in more)}
    selector = ",".join(f'{label}="{value}"' for label, value in labels.items())
    return {"series": f"{name}{{{selector}}}", "values": f"{values}x{STEPS}" if isinstance(values, int) else values}


def unit_test(name: str, series: Series, firing: dict[int, str]) -> dict[str, Any]:
    checks = [
        {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f'{{alertname="Dqlite{alert}"}}', "value": 1} for alert in alerts.split()],
        }
        for minute, alerts in firing.items()
    ]
    return {"name": name, "input_series": [input_series(*it) for it in series.items() if it[1] is not None], "promql_expr_test": checks}


def annotation_test(external_labels: dict[str, str], manual: str) -> dict[str, Any]:
    alert = {
        "exp_labels": {"job": "db", "instance": "host1", "node": "1", "severity": "warning"},
        "exp_annotations": {"summary": "Node 1 at host1 has 3MiB of disk space left.", "runbook_url": f"{manual}/troubleshooting.html#low-disk-space"},
    }
    return {
        **unit_test(f"a link to {manual}", on("1", {"disk_free_bytes": 3 << 20, "snapshot_bytes": 0}), {}),
        "external_labels": external_labels,
        "alert_rule_test": [{"eval_time": "5m", "alertname": "DqliteLowDiskSpace", "exp_alerts": [alert]}],
    }


def test_the_rules_agree_with_the_code_and_the_manual():
    # tests/process/metrics.rs compares this table with the code.
    known = {row.split("\t")[0] for row in (ROOT / "docs/metrics.tsv").read_text().splitlines()}
    assert metrics_in_rules() <= known, f"no such metrics: {metrics_in_rules() - known}"
    kinds = {kind for it in re.findall(r'problem=~?"(.*?)"', RULES.read_text()) for kind in it.split("|")}
    unknown = kinds - set(re.findall(r'= "(\w+)",', (ROOT / "crates/dqlite-formats/src/protocol/health.rs").read_text()))
    assert not unknown, f"no such problems: {unknown}"
    remedies = {rule.split()[0]: re.findall(r"troubleshooting\.html#([\w-]+)", rule)[0] for rule in RULES.read_text().split("- alert: ")[1:]}
    # tools/check-links follows these links.
    documented = dict(re.findall(r"\[`(Dqlite\w+)`\]\(\.\./troubleshooting\.md#([\w-]+)\)", (ROOT / "docs/operating/monitoring.md").read_text()))
    assert remedies == documented, f"the rules and monitoring.md differ: {remedies.items() ^ documented.items()}"
    tested = {f"Dqlite{alert}" for _, firing in {**CASES, **SLOW_CASES}.values() for alerts in firing.values() for alert in alerts.split()}
    assert tested == set(remedies), f"alerts without a case: {tested ^ set(remedies)}"


@pytest.fixture
def promtool(folder, online):
    with online():
        program = command("promtool")

    def run(interval, tests):
        suite = {"rule_files": [str(RULES)], "evaluation_interval": interval, "tests": [{**it, "interval": interval} for it in tests]}
        (folder / "tests.yml").write_text(json.dumps(suite))
        subprocess.run([*program, "test", "rules", folder / "tests.yml"], check=True, timeout=300)

    return run


@pytest.mark.parametrize(("interval", "usual", "cases"), [("30s", HEALTHY, CASES), ("2h", ONE_NODE, SLOW_CASES)], ids=["minutes", "days"])
def test_the_right_alerts_fire(promtool, interval, usual, cases):
    promtool(interval, [unit_test(name, {**usual, **changes}, firing) for name, (changes, firing) in cases.items()])


def test_alerts_link_to_the_manual(promtool):
    promtool("30s", [annotation_test({}, "file:///usr/share/doc/dqlite-doc/html/docs"), annotation_test({"dqlite_manual": "/book/docs"}, "/book/docs")])
