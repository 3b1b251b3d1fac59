"""Elections and transfers in mixed clusters. Sleeps are the lengths of faults, or times in which nothing may happen."""

import collections
import itertools
import time

import pytest
from interop.assignments import MIXED, OURS, assignments
from interop.mixed.ledger import Load
from interop.mixed.tapped import eventually

# How much longer than promised things may take on a busy machine. Limits are in heartbeats and election timeouts, which grow with `latency`.
SLACK = 2
# For what must wait for no timer, whatever the `latency`.
PROMPT_SECONDS = 0.12


def new_leader(cluster, old):
    """The leader after `old` is gone, and how long that took in election timeouts."""
    began = time.monotonic()
    others = [n for n in cluster.live() if n != old]
    leader = cluster.leader_id(max(4 * cluster.election * SLACK, 4), others)
    return leader, (time.monotonic() - began) / cluster.election


@pytest.mark.row(2)
@assignments(OURS, MIXED)
def test_every_node_can_lead(tapped, often):
    """Stop or kill the leader until every node has led."""
    cluster = tapped().form()
    load, led, slowest = Load(cluster), set(), 0.0
    with load:
        for turn in range(often(12, 60)):
            leader = cluster.leader_id()
            led.add(leader)
            if led == set(cluster.members) and turn >= often(0, 30):
                break
            # Among equal logs the lowest ID campaigns first, so the last node needs a longer log than its rival to win.
            is_helped = turn >= 2 and len(led) == len(cluster.members) - 1
            if is_helped:
                cluster.cut(leader, sorted(led - {leader}))
                load.more(10)
            cluster.stop(leader) if turn % 2 == 0 else cluster.kill(leader)
            _, took = new_leader(cluster, leader)
            if is_helped:
                cluster.heal()
            slowest = max(slowest, took)
            load.more(10)
            cluster.start(leader)
            cluster.catch_up()
        else:
            assert led == set(cluster.members), f"only {led} have led"
        load.more(10)
    print(f"slowest election {slowest:.1f} E")
    assert slowest <= 4 * SLACK, f"an election took {slowest:.1f} election timeouts"
    load.finish()


@pytest.mark.row(2)
@assignments(MIXED, long=["ours-bookworm-sid", "ours-trixie-sid"])
def test_the_longer_log_wins_beside_a_c_voter_of_a_much_later_term(tapped):
    """A C candidate that reaches only one voter raises that voter's term with each round."""
    cluster = tapped().form()
    load = Load(cluster)
    cluster.transfer(1)
    load.write(10)
    cluster.stop(2)
    load.write(10)
    cluster.kill(1, 3)
    for path in cluster[2].directory.glob("metadata[12]"):
        stored = path.read_bytes()
        path.write_bytes(stored[:16] + (44).to_bytes(8, "little") + stored[24:])
    cluster.start(1)
    cluster.start(2)
    assert cluster.leader_id() == 1
    load.write(10)
    cluster.start(3)
    load.finish()


@pytest.mark.row(3)
@assignments(MIXED)
def test_leadership_moves_between_all_pairs(tapped, often):
    """Transfer leadership between all ordered pairs, then under load."""
    cluster = tapped(latency=300).form()
    load = Load(cluster)
    for a, b in itertools.permutations(cluster.members, 2):
        cluster.transfer(a)
        cluster.transfer(b)
    load.write(20)
    with load:
        for turn in range(often(3, 60)):
            cluster.transfer(1 + turn % len(cluster.members))
            load.more(10)
    for node in cluster.members:
        if cluster.kind(node) == "ours":
            transfer_until_prompt(cluster, node)
    load.finish()
    given, delays = campaigns_on_request(cluster)
    taken, slowest = len(delays), max((delay for _, delay in delays), default=0)
    print(f"{taken} of {given} timeout_now obeyed, slowest {slowest * 1000:.0f} ms")
    assert given, "the capture has no timeout_now"
    assert taken >= given, f"{given - taken} of {given} timeout_now were not followed by a vote request that may disrupt the leader"
    assert slowest <= cluster.heartbeat * SLACK, (
        f"the vote request came {slowest * 1000:.0f} ms after timeout_now, a heartbeat is {cluster.heartbeat * 1000:.0f} ms"
    )


def transfer_until_prompt(cluster, node):
    """A busy machine delays some campaigns, but a timer in the node would delay them all."""

    def attempt():
        if any(target == node and delay <= PROMPT_SECONDS for target, delay in campaigns_on_request(cluster)[1]):
            return True
        cluster.transfer(cluster.others(node)[0])
        cluster.transfer(node)
        return False

    eventually(f"a campaign of node {node} within {PROMPT_SECONDS} s of timeout_now", 300, attempt)


def campaigns_on_request(cluster):
    """How many timeout_now had to be obeyed; and for each that was, its target and the seconds until that asked for votes."""
    given, delays = 0, []
    waiting, answered = {}, collections.defaultdict(int)
    for r in sorted((r for r in cluster.tap.records() if "kind" in r), key=lambda r: r["came"]):
        if r["kind"] == "append_entries_result" and r["rejected"] == 0:
            pair = (r["source"], r["to"], r["term"])
            answered[pair] = max(answered[pair], r["last_log_index"])
        # 1.11 asks before the target has said that it is that far; who still writes then may refuse.
        elif r["kind"] == "timeout_now" and r["went"] and answered[(r["to"], r["source"], r["term"])] >= r["last_log_index"]:
            given += 1
            waiting[r["to"]] = r
        elif r["kind"] == "request_vote" and r["source"] in waiting and r["came"] >= waiting[r["source"]]["came"]:
            if r["flags"] == 1:
                delays.append((r["source"], r["came"] - waiting[r["source"]]["went"]))
            del waiting[r["source"]]
    return given, delays


@pytest.mark.row(4)
@assignments()
def test_random_kills_lose_no_write(tapped, often, chance, size):
    """Kill -9 a random node every 2 s under load."""
    cluster = tapped().form()
    load, count = Load(cluster), 0
    with load:
        end = time.monotonic() + size("seconds", often(8, 600))
        while time.monotonic() < end:
            victim = chance.choice(cluster.live())
            cluster.kill(victim)
            # How long it is away decides whether the others elect, and how much it misses.
            time.sleep(chance.uniform(0.1, 1.5))
            cluster.check_alive()
            cluster.start(victim)
            time.sleep(chance.uniform(0.2, 0.8))
            count += 1
        load.more(30)
    print(f"{count} kills, {load.total()} rows")
    load.finish()


@pytest.mark.row(5)
@assignments(MIXED)
def test_a_partitioned_node_rejoins(tapped, often):
    """The leader, then a follower, alone behind a partition."""
    cluster = tapped(latency=80).form()
    load = Load(cluster)
    for leader in often([None], [1, 2, 3]):
        if leader:
            cluster.transfer(leader)
        leader = cluster.leader_id()
        load.write(10)
        cluster.cut(leader)
        began = time.monotonic()
        eventually("the leader of the minority steps down", 2 * cluster.election * SLACK + 2, lambda leader=leader: not cluster.leads(leader))
        took = (time.monotonic() - began) / cluster.election
        print(f"node {leader} stepped down after {took:.1f} E")
        assert took <= 2 * SLACK, f"the leader of the minority ({cluster.kind(leader)}) stepped down after {took:.1f} election timeouts"
        others = cluster.others(leader)
        cluster.leader_id(among=others)
        load.write(20)
        heal_without_election(cluster, leader)
        load.write(10)
        follower = cluster.others(cluster.leader_id())[0]
        cluster.cut(follower)
        load.write(10)
        wait_for_campaigns(cluster, follower, 2)
        heal_without_election(cluster, follower)
    load.finish()


def wait_for_campaigns(cluster, node, count):
    voter, began = cluster.others(node)[0], time.time()

    def campaigns():
        return sum(r.get("kind") == "request_vote" and (r["source"], r["to"]) == (node, voter) and r["came"] > began for r in cluster.tap.records())

    eventually(f"campaigns of node {node}", 60, lambda: campaigns() >= count, 0.2)


def heal_without_election(cluster, isolated):
    """Heals; the isolated node must not raise the term of the others."""
    others = cluster.others(isolated)
    leader, term = cluster.leader_id(among=others), cluster.tap.term()
    cluster.heal()
    cluster.settle()
    time.sleep(2 * cluster.election)
    assert cluster.leader_id() == leader and cluster.tap.term() == term, (
        f"node {isolated} ({cluster.kind(isolated)}) came back: leader {leader} of term {term} before,"
        f" {cluster.leader_id()} of term {cluster.tap.term()} after"
    )


@pytest.mark.row(6)
@assignments()
def test_a_one_way_cut_costs_at_most_one_election(tapped):
    """One direction cut between leader and follower."""
    cluster = tapped(latency=80).form()
    load = Load(cluster)
    for to_follower in (True, False):
        cluster.settle()
        leader, term = cluster.leader_id(), cluster.tap.term()
        follower = cluster.others(leader)[0]
        pair = ([leader], [follower]) if to_follower else ([follower], [leader])
        cluster.rule(*pair, drop=True)
        with load:
            load.more(10)
            time.sleep(5 * cluster.election)
            load.more(10)
        changes = len({r["term"] for r in cluster.tap.records() if r.get("kind") == "append_entries" and r["term"] > term})
        cluster.heal()
        cluster.settle()
        time.sleep(2 * cluster.election)
        print(f"{changes} changes")
        assert changes <= 1 and cluster.tap.term() <= term + 1, (
            f"{changes} leader changes, term {term} became {cluster.tap.term()}, with node {pair[0][0]} not heard by {pair[1][0]}"
        )
    load.finish()


@pytest.mark.row(11)
@assignments(MIXED)
def test_an_idle_cluster_sends_only_heartbeats(tapped, often):
    """An idle cluster sends one append per heartbeat and peer."""
    cluster = tapped().form()
    load = Load(cluster)
    for leader in cluster.members:
        cluster.transfer(leader)
        load.write(5)
        cluster.settle()
        began = time.time()
        time.sleep(often(25, 200) * cluster.heartbeat)
        took = time.time() - began
        sent = collections.Counter(r["to"] for r in cluster.tap.records() if r.get("kind") == "append_entries" and r["source"] == leader
                                   and began <= r["came"] <= began + took and r["prev_log_index"] < 1 << 62)
        most = max(sent.values(), default=0)
        print(f"{cluster.kind(leader)} {most / took * cluster.heartbeat:.2f}")
        assert most <= took / cluster.heartbeat * 1.1 + 1, f"{cluster.kind(leader)} sent {most} appends to a peer in {took / cluster.heartbeat:.1f} heartbeats"
        assert len(sent) >= len(cluster.members) - 1 and min(sent.values()) != 0, f"{cluster.kind(leader)} sent {dict(sent)}"
    load.finish()


@pytest.mark.lasts(35)
@pytest.mark.row(12)
@assignments(OURS)
def test_restarts_of_one_node_keep_the_term(tapped, often, chance):
    """Restarts of one node leave the term as it is."""
    cluster = tapped(latency=80).form()
    load = Load(cluster)
    load.write(10)
    for follower in cluster.members:
        leader = cluster.leader_id()
        if follower == leader:
            cluster.transfer(cluster.others(follower)[0])
        cluster.settle()
        leader, term = cluster.leader_id(), cluster.tap.term()
        for _ in range(often(4, 100)):
            cluster.kill(follower)
            cluster.start(follower)
            # Some lives are long enough for a pre-vote, some end before.
            time.sleep(chance.uniform(0, 3 * cluster.election))
        cluster.settle()
        assert cluster.tap.term() == term and cluster.leader_id() == leader, (
            f"restarts of node {follower} ({cluster.kind(follower)}): leader {leader} of term {term} before,"
            f" {cluster.leader_id()} of term {cluster.tap.term()} after"
        )
    load.finish()
