"""Logs, snapshots and upgrades in mixed clusters."""

import collections
import time

import pytest
from interop.assignments import MIXED, OURS, assignments
from interop.mixed.ledger import Load
from interop.mixed.tapped import eventually


def leave_tail(cluster, leader, count):
    """Lets the leader append what nobody else gets. Returns how many entries the tail has."""
    clients = [cluster[leader].open(f"tail{number}") for number in range(count)]
    before = log_end(cluster, leader)
    cluster.rule([leader], cluster.others(leader), drop=True)
    for number, client in enumerate(clients):
        client.send("exec_sql", db=0, sql=f"CREATE TABLE t{number}(a)")
    eventually("the leader writes a tail", 5, lambda: log_end(cluster, leader) > before)
    # The tail grows meanwhile. A leader without answers does not send all of it, so the proxy cannot tell when it is complete.
    time.sleep(2 * cluster.heartbeat)
    tail = log_end(cluster, leader) - before
    cluster.cut(leader)
    for client in clients:
        client.close()
    return tail


def log_end(cluster, leader):
    """The end of the longest append of a leader, also of those that were lost on the way."""
    return max((r["prev_log_index"] + r["n_entries"] for r in cluster.tap.records()
                if r.get("kind") == "append_entries" and r["source"] == leader and r["prev_log_index"] < 1 << 62), default=0)


@pytest.mark.row(7)
@assignments(MIXED)
def test_a_divergent_tail_is_replaced(tapped, often):
    """Divergent tails: what one leader wrote alone is replaced by what the next wrote."""
    cluster = tapped().form()
    load = Load(cluster)
    for leader in often([None], [1, 2, 3, 1, 2, 3]):
        if leader:
            cluster.transfer(leader)
        cluster.settle()
        leader = cluster.leader_id()
        tail = leave_tail(cluster, leader, 50)
        others = cluster.others(leader)
        after = cluster.leader_id(among=others)
        load.write(50)
        cluster.heal()
        cluster.settle()
        print(f"{cluster.kind(leader)} left {tail}, {cluster.kind(after)} led")
    load.finish()


@pytest.mark.row(8)
@assignments(OURS)
def test_a_longer_old_tail_and_late_answers_lose_no_write(tapped, often):
    """The old leader's tail is longer than the new leader's log, and answers are late."""
    cluster = tapped().form()
    load = Load(cluster, writers=2)
    load.write(10)
    for leader in often([None], [1, 2, 3]):
        if leader:
            cluster.transfer(leader)
        cluster.settle()
        leader = cluster.leader_id()
        tail = leave_tail(cluster, leader, 50)
        others = cluster.others(leader)
        after = cluster.leader_id(among=others)
        everyone = cluster.members
        cluster.heal()
        # The third node's log stays short: the old leader's answers would make the majority.
        third = next(n for n in others if n != after)
        # Answers later than an election timeout would cost each leader its term, and some clusters would never write again.
        late = cluster.election / 2
        cluster.rule(everyone, [after], delay=late, types=["append_entries_result"])
        cluster.rule([after], [third], delay=late)
        load.write(6)
        cluster.heal()
        cluster.settle()
        print(f"{cluster.kind(leader)} left {tail}, {cluster.kind(after)} led")
    load.finish()


def installs(cluster, to):
    return sum(1 for r in cluster.tap.records() if r.get("kind") == "install_snapshot" and r["to"] == to and r["went"])


@pytest.mark.parametrize("compress", [0, 1], ids=["plain", "compressed"])
@pytest.mark.row(9)
@assignments(MIXED)
def test_snapshots_bring_nodes_up_to_date(tapped, hosts, often, compress):
    """Snapshots: a node that was away, and a fresh one that becomes a voter."""
    cluster = tapped("snapshot=8,8", f"compress={compress}", hosts=[*hosts, hosts[-1]]).form(["voter"] * 3)
    load = Load(cluster)
    load.write(20)
    for away in (1, 2, 3):
        leader = next(n for n in (3, 1, 2) if n != away)
        cluster.transfer(leader)
        before = installs(cluster, away)
        cluster.stop(away)
        load.write(often(60, 200))
        cluster.start(away)
        cluster.settle()
        assert installs(cluster, away) != before, f"{cluster.kind(leader)} sent no snapshot to {cluster.kind(away)}"
    cluster.start(4)
    cluster.assign(4, "voter")
    assert installs(cluster, 4) != 0, f"no snapshot was sent to the fresh node ({cluster.kind(4)})"
    load.write(20)
    load.finish()


@pytest.mark.row(10)
@assignments(OURS)
def test_a_snapshot_transfer_survives_kills(tapped, often):
    """Kill the receiver, then the sender, in the middle of a snapshot."""
    cluster = tapped("snapshot=8,8").form()
    load = Load(cluster)
    load.write(100)
    for victim in ("receiver", "sender") * often(1, 10):
        leader = cluster.leader_id()
        cluster.settle()
        away = cluster.others(leader)[0]
        cluster.kill(away)
        load.write(60)
        cluster.rule(cluster.members, [away], trickle=1.0)
        begun = count_begun(cluster, away)
        cluster.start(away)
        eventually(f"a snapshot for node {away}", 20, lambda away=away, begun=begun: count_begun(cluster, away) > begun, 0.05)
        # Into the second that the snapshot takes.
        time.sleep(0.3)
        killed = away if victim == "receiver" else cluster.leader_id()
        cluster.kill(killed)
        if victim == "sender":
            # The others have a majority only with the receiver.
            time.sleep(0.5)
        cluster.heal()
        cluster.start(killed)
        load.write(20)
        cluster.settle()
    load.finish()


def count_begun(cluster, to):
    return sum(1 for r in cluster.tap.records() if r.get("event") == "install_begins" and r["to"] == to)


@pytest.mark.lasts(35)
@pytest.mark.row(15)
@assignments("bookworm-sid-ours", long=["bookworm-sid-ours", "bookworm-ours-sid-ours", "sid-ours", "bookworm-ours", "trixie-ours-sid"])
def test_a_rolling_upgrade_and_downgrade_work(tapped, hosts):
    """Rolling upgrade and downgrade on the same directories, under load."""
    cluster = tapped(hosts=hosts[:1] * 3).form()
    load = Load(cluster, reads=True)
    with load:
        for host in [*hosts[1:], *reversed(hosts[:-1])]:
            for number in cluster.members:
                cluster.stop(number)
                load.more(5)
                cluster.start(number, host=host)
                cluster.settle_live()
                load.more(10)
    load.finish()


@pytest.mark.lasts(35)
@pytest.mark.row(18)
@assignments(OURS)
def test_the_cluster_survives_a_slow_disk(tapped, often):
    """A disk on which a sync takes two seconds, under the leader, a voter and a stand-by."""
    # A sync is longer than an election timeout, and shorter than what our leaders take for a disk that hangs.
    cluster = tapped(latency=100, slow_disks=True).form()
    load = Load(cluster, timeout=30.0)
    whole = [(role, number) for role in ("leader", "voter", "stand-by") for number in cluster.members]
    for role, number in often([whole[0], whole[4], whole[8]], whole):
        cluster.transfer(number if role == "leader" else cluster.others(number)[0])
        if role == "stand-by":
            cluster.assign(number, "stand-by")
        cluster.settle()
        leader, term = cluster.leader_id(), cluster.tap.term()
        cluster.slow(number, True)
        before, began, total = cluster.disks[number].delayed_calls(), time.monotonic(), load.total()
        with load:
            load.more(6 if role == "leader" else 100)
            wait_for_slow_syncs(cluster.disks[number], before + 3, began + 3 * cluster.election)
        print(f"{cluster.kind(number)} as {role} {(load.total() - total) / (time.monotonic() - began):.0f} rows/s")
        cluster.slow(number, False)
        cluster.settle(60)
        found, terms = cluster.leader_id(), cluster.tap.term() - term
        # Our leader hands over, once, to a voter with a faster disk, if the others have waited long enough for its own.
        handed_over = role == "leader" and cluster.kind(number) == "ours" and terms == 1 and found != number
        assert (found, terms) == (leader, 0) or handed_over, (
            f"node {number} ({cluster.kind(number)}, {role}) has a slow disk: leader {leader} of term {term} before,"
            f" {found} of term {term + terms} after"
        )
        if role == "stand-by":
            cluster.assign(number, "voter")
    load.finish()
    in_order(cluster)


def wait_for_slow_syncs(disk, count, earliest):
    eventually(f"{count} slow syncs", 30, lambda: disk.delayed_calls() >= count and time.monotonic() > earliest)


def in_order(cluster):
    """What a follower acknowledges does not shrink within a term and a connection. Ours may answer a heartbeat with less, and a C
    leader's entries with 0 while they wait for the disk. C does neither."""
    most, heartbeats, appends_of_c = {}, collections.Counter(), collections.Counter()
    for r in sorted((r for r in cluster.tap.records() if "kind" in r), key=lambda r: r["came"]):
        if r["kind"] == "append_entries" and r["n_entries"] == 0:
            heartbeats[r["to"], r["source"], r["term"]] += 1
        elif r["kind"] == "append_entries" and cluster.kind(r["source"]) != "ours":
            appends_of_c[r["to"], r["source"], r["term"]] += 1
        if r["kind"] != "append_entries_result" or r["rejected"] != 0:
            continue
        key, index = (r["conn"], r["term"]), r["last_log_index"]
        if index < most.get(key, 0):
            asked = r["source"], r["to"], r["term"]
            answered = appends_of_c if index == 0 and appends_of_c[asked] else heartbeats
            answered[asked] -= 1
            assert cluster.kind(r["source"]) == "ours" and heartbeats[asked] >= 0, (
                f"node {r['source']} ({cluster.kind(r['source'])}) acknowledges {index} after {most[key]} in term {r['term']}"
            )
        most[key] = max(most.get(key, 0), index)


@pytest.mark.row(19)
@assignments(MIXED)
def test_random_unused_bytes_are_ignored(tapped):
    """Bytes that nobody may look at are random."""
    cluster = tapped("snapshot=16,16")
    everyone = cluster.members
    cluster.rule(everyone, everyone, junk=True)
    cluster.form()
    load = Load(cluster)
    with load:
        for number in cluster.members:
            cluster.transfer(number)
            load.more(20)
            other = cluster.others(number)[0]
            cluster.kill(other)
            load.more(60)
            cluster.start(other)
            cluster.settle_live()
    load.finish()
