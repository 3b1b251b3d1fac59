"""What programs do through the C API, alone and beside nodes of a library without identities."""

import shutil

from harness import until
from scene import expect

FOREIGN = "another cluster"


def stopped_with_a_lag(scene):
    """Three nodes, of which the second lacks the last row."""
    machines = one, two, three = scene.hosts(*[scene.library] * 3)
    scene.insert(machines, "old")
    before = scene.common_cluster(machines)
    # In term 1 nothing would tell the entry of a recovery from the row at the same index.
    scene.make_leader(three, machines)
    two.kill()
    scene.insert(machines, "last")
    one.kill()
    three.kill()
    return machines, before


def two_go_on(scene, machines, before):
    one, two, three = machines
    for machine in (one, two):
        scene.host(machine)
    scene.insert([one, two], "new")
    after = scene.common_cluster([one, two])
    expect(after[0] != before[0] and after[1] == "recovered", f"a new identity expected, found {after}")
    scene.host(three)
    one.wait_for_line(FOREIGN)
    expect(scene.rows([one, two]) == ["old", "last", "new"] and three.cluster() == before, "the old node has had an effect")
    return after


def copy_log(source, target, *patterns):
    for pattern in patterns:
        for path in target.directory.glob(pattern):
            path.unlink()
        for path in source.directory.glob(pattern):
            shutil.copy(path, target.directory)


def each_node_is_recovered_with_the_same_list_twice(scene):
    machines, before = stopped_with_a_lag(scene)
    one, two, _ = machines
    for _ in range(2):
        scene.recover(one, [one, two])
    scene.recover(two, [two, one])
    # Before they have met, and although the operator has repeated the command on one node.
    (first,) = {scene.tool("check", machine.directory)[1].split("\ncluster")[1].split()[0] for machine in (one, two)}
    after = two_go_on(scene, machines, before)
    expect(first == after[0] + ",", f"{first} expected, found {after}")
    for machine in (one, two):
        machine.kill()
    for machine in (one, two):
        scene.recover(machine, [one, two])
        scene.host(machine)
    scene.insert([one, two], "again")
    expect(scene.common_cluster([one, two]) != after, "a later recovery needs another identity")


def the_recovered_directory_is_copied(scene, patterns=("*",)):
    """As LXD does it."""
    machines, before = stopped_with_a_lag(scene)
    scene.recover(machines[0], machines[:2])
    copy_log(machines[0], machines[1], *patterns)
    two_go_on(scene, machines, before)


def only_the_recovered_log_is_copied(scene):
    """As the instructions of MicroK8s have it: the other node keeps the file with the old identity."""
    the_recovered_directory_is_copied(scene, ("0*-0*", "open-*", "snapshot-*"))


def a_node_is_added_again_with_its_directory_after_a_recovery(scene):
    """As LXD does it when one member is left with the vote."""
    (one, two, three), before = stopped_with_a_lag(scene)
    scene.recover(one, [one])
    scene.host(one)
    scene.insert([one], "new")
    scene.host(two)
    expect(two.cluster() == before, "the old identity expected")
    scene.add(two, [one])
    expect(scene.common_cluster([one, two])[1] == "recovered", "the recovered identity expected")
    scene.host(three)
    one.wait_for_line(FOREIGN)
    scene.make_leader(two, [one, two])
    expect(scene.rows([one, two]) == ["old", "last", "new"] and three.cluster() == before, "the old node has had an effect")


def an_old_node_with_a_members_id_and_address_is_refused(scene):
    old = scene.hosts(*[scene.library] * 2)
    scene.common_cluster(old)
    for machine in old:
        machine.kill()
    one, two, _ = new = scene.hosts(*[scene.library] * 3)
    scene.common_cluster(new)
    two.kill()
    old[1].address = two.address
    scene.host(old[1])
    scene.insert(new, "new")
    old[1].wait_for_line(FOREIGN)
    expect(old[1].cluster() != one.cluster(), "the old node has changed its cluster")


def the_first_node_comes_back_empty_as_with_the_c_library(scene):
    one, *others = machines = scene.hosts(*[scene.library] * 3)
    scene.make_leader(others[0], machines)
    before = scene.common_cluster(machines)
    one.kill()
    scene.on_leader(others, lambda leader: leader.node.call("remove", id=1))
    shutil.rmtree(one.directory)
    scene.host(one)
    scene.add(one, others)
    expect(scene.common_cluster(machines) == before, "the cluster's identity expected")


def a_cluster_gets_an_identity_in_a_rolling_upgrade(scene, other):
    machines = scene.hosts(*[other] * 3)
    for number, machine in enumerate(machines):
        scene.host(machine)
        scene.make_leader(machine, machines)
        scene.insert(machines, number)
    expect(scene.common_cluster(machines)[1] == "assigned", "an assigned identity expected")
    scene.host(machines[0], other)
    machines[1].kill()
    scene.insert(machines, 3)
    expect(scene.rows(machines) == [0, 1, 2, 3], "a row is lost")


def members_are_upgraded_while_the_only_one_with_the_identity_is_away(scene, other):
    one, two, three = machines = scene.hosts(scene.library, other, other)
    before = scene.common_cluster([one])
    scene.make_leader(two, machines)
    one.kill()
    four = scene.machine(4)
    scene.host(four, other)
    scene.add(four, [two, three])
    for machine in (two, three, four):
        scene.host(machine)
    scene.make_leader(four, [two, three, four])
    expect(scene.common_cluster([two, three, four])[1] == "assigned", "an assigned identity expected")
    # It knows neither the leader nor its identity.
    scene.host(one)
    expect(scene.common_cluster([*machines, four]) == before, "the first identity expected")


def a_recovered_cluster_takes_nodes_without_identity_only_as_members(scene, other):
    one, *old = machines = scene.hosts(scene.library, other, other)
    scene.insert(machines, "old")
    scene.make_leader(old[0], machines)
    for machine in machines:
        machine.kill()
    scene.recover(one, [one])
    scene.host(one)
    scene.insert([one], "new")
    for machine in old:
        scene.host(machine, other)
    scene.insert(old, "beside")
    one.wait_for_line(FOREIGN)
    expect(scene.rows([one]) == ["old", "new"], "the old nodes have had an effect")

    # Its own members may have no identity, even a leader that was added while this node was away.
    four, five, six = new = [scene.machine(number) for number in (4, 5, 6)]
    for machine in new:
        if machine is six:
            scene.make_leader(four, [one, four, five])
            one.kill()
        scene.host(machine, other)
        scene.add(machine, [one, four, five])
    scene.make_leader(six, new)
    scene.host(one)
    until("the new leader", lambda: one.node.call("leader")["id"] == six.id)
    five.kill()
    scene.insert([one, *new], "with its vote")


SCENARIOS = [
    each_node_is_recovered_with_the_same_list_twice,
    the_recovered_directory_is_copied,
    only_the_recovered_log_is_copied,
    a_node_is_added_again_with_its_directory_after_a_recovery,
    an_old_node_with_a_members_id_and_address_is_refused,
    the_first_node_comes_back_empty_as_with_the_c_library,
]

MIXED_SCENARIOS = [
    a_cluster_gets_an_identity_in_a_rolling_upgrade,
    members_are_upgraded_while_the_only_one_with_the_identity_is_away,
    a_recovered_cluster_takes_nodes_without_identity_only_as_members,
]
