"""When roles change, and when they do not."""

import re

import pytest
from harness import Failure
from identity.identities import CLIENT, REPORT

# No test waits so long.
LONG_GRACE = ("--role-grace", "3600")


def test_a_voter_that_nobody_can_replace_keeps_its_vote_and_restores_the_majority(cluster, server):
    cluster.form("vvv", "--role-grace", "0")
    cluster.write()
    cluster[3].stop()
    cluster.wait_for_absence(3)
    # It would have been demoted in the round that noticed it.
    cluster.write()
    assert cluster.letters() == "vvv"

    refused = server.run("remove", "--servers", cluster[1].address, cluster[2].address)
    assert refused.stderr.endswith(f"no majority: first start or remove {cluster[3].address}\n")

    cluster.kill(2)
    cluster.start(3)
    cluster.write()


def test_reboots_change_no_role_though_others_could_take_it(cluster):
    cluster.form("vvvsp", *LONG_GRACE, "--standbys", "1")
    for number, end in (1, cluster[1].stop), (3, cluster[3].kill), (4, cluster[4].stop):
        end()
        cluster.wait_for_absence(number)
        cluster.write()
        assert cluster.letters() == "vvvsp", f"node {number} is down"
        cluster.start(number)
        cluster.wait_for_readyz(number)
    assert cluster.letters() == "vvvsp"


def test_a_voter_whose_stop_would_cost_the_majority_hands_its_vote_over(cluster):
    cluster.form("vvvs", *LONG_GRACE)
    cluster[3].stop()
    cluster[2].stop()
    cluster.write()
    assert cluster.letters() == "vpvv"


def test_a_voter_that_stays_down_is_replaced_and_is_ready_as_a_spare_when_it_returns(cluster):
    cluster.form("vvvp", "--role-grace", "1", "--standbys", "0")
    cluster.kill(3)
    cluster.wait_for_roles("vvpv")
    cluster.start(3)
    cluster.wait_for_readyz(3)


def test_five_voters_survive_two_deaths_and_nodes_that_join_need_no_option(cluster):
    cluster.form("v", "--voters", "5")
    for _ in range(4):
        cluster.enlist()
    cluster.wait_for_roles("vvvvv")
    cluster.wait_for_readyz()
    cluster.kill(1, 2)
    cluster.write()
    cluster.wait_for_absence(1)
    cluster.write()
    assert cluster.letters() == "vvvvv"


def report(node):
    client = node.connect()
    client.call_raw(CLIENT, b"extends?")
    return client.call_raw(REPORT, bytes(8))[1]


@pytest.mark.full
def test_a_cluster_of_go_dqlite_keeps_its_five_voters(cluster):
    cluster.form("vvvvv", "--voters", "5")
    cluster.wait_for_readyz()
    ids = {member["address"]: member["id"] for member in cluster.members()}

    def yaml(node, first="", rest=""):
        return f"{first}ID: {ids[node.address]}\n{rest}Address: {node.address}\n{rest}Role: 0\n"

    for node in cluster:
        node.kill()
        for file in node.directory.iterdir():
            if file.name.startswith(("server-info", "node-store", "dqlite-node")):
                file.unlink()
        (node.directory / "info.yaml").write_text(yaml(node))
        (node.directory / "cluster.yaml").write_text("".join(yaml(it, "- ", "  ") for it in cluster))
    # The second start finds the number in the directory.
    for _ in range(2):
        cluster.kill(*cluster)
        # All together: each would wait a while for a leader.
        for node in cluster:
            cluster.start(node, wait=False)
        for node in cluster:
            cluster.wait_until_ready(node)
        assert re.search(rb"target_voters\0+5\0", cluster.on_leader(report))
        assert cluster.letters() == "vvvvv"


def test_votes_spread_over_failure_domains_so_that_the_loss_of_one_is_survived(cluster):
    cluster.form("vv", "--failure-domain", "east")
    cluster.enlist("--failure-domain", "west")
    cluster.wait_for_roles("vvv")
    cluster.enlist("--failure-domain", "7")
    cluster.wait_for_roles("svvv" if cluster.leader() is cluster[2] else "vsvv")
    cluster.write()
    cluster.kill(1, 2)
    cluster.write()


def test_leadership_does_not_go_to_a_voter_that_is_down(cluster):
    cluster.form("vvvvv", "--voters", "5")
    cluster.wait_for_readyz()
    # Among equal logs the leader would choose the first member.
    followers = {node.address: node for node in cluster.followers()}
    down = next(followers[member["address"]] for member in cluster.members() if member["address"] in followers)
    down.kill()
    # Each attempt is repeated until it succeeds. One with the dead voter never does.
    cluster.on_leader(lambda leader: leader.call("transfer", id=0), retry=Failure)
    assert cluster.leader() is not down


def test_a_node_that_never_votes_gives_up_its_vote_and_replaces_no_voter(cluster):
    no_grace = ("--role-grace", "0")
    cluster.enlist("--never-vote", *no_grace)
    cluster.write()
    cluster.enlist(*no_grace)
    cluster.wait_for_roles("sv")
    cluster.enlist("--never-vote", *no_grace)
    cluster.wait_for_roles("svs")
    # Not by way of a vote.
    cluster[2].wait_for(f"at {cluster[3].address} is a stand-by now, was a spare")
    cluster.wait_for_readyz(3)
    # The option is kept, and a node asks for a missing vote at each start.
    cluster.restart(3)
    cluster.enlist(*no_grace)
    cluster.wait_for_roles("svsv")
    cluster.write()
