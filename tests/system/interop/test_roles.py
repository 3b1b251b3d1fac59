"""Each library manages the roles of the other's nodes, and hands over to the other."""

import pytest
from harness import until


@pytest.mark.shipped
@pytest.mark.on_disk
@pytest.mark.parametrize("kinds", ["ours-sid-sid-sid", "sid-ours-ours-ours", "ours-sid-ours-sid", "sid-ours-sid-ours"])
def test_roles_and_handover(cluster, libraries, kinds):
    """Four nodes in two failure domains join as spares; three voters and a stand-by are wanted."""
    domains = {1: 0, 2: 0, 3: 1, 4: 1}

    def all_have_roles():
        roles = cluster.roles()
        return sorted(roles.values()) == ["stand-by", "voter", "voter", "voter"] and roles

    def is_replaced(node):
        roles = cluster.roles()
        return roles.pop(node.id) == "spare" and list(roles.values()) == ["voter"] * 3

    def write(row):
        cluster.execute("CREATE TABLE IF NOT EXISTS t(n INTEGER PRIMARY KEY)")
        cluster.execute("INSERT OR REPLACE INTO t VALUES(?)", [row])

    for domain, kind in zip(domains.values(), kinds.split("-")):
        node = cluster.new("latency=40", "roles=3,1", "handover=1", f"domain={domain}", host=libraries(kind))
        node.timeout = 10
        cluster.join(node, None)
    roles = until("three voters and a stand-by", all_have_roles)
    assert {domains[number] for number, role in roles.items() if role == "voter"} == {0, 1}
    write(1)

    stand_by = next(number for number, role in roles.items() if role == "stand-by")
    cluster.kill(stand_by)
    until("a spare", lambda: cluster.roles()[stand_by] == "spare")
    cluster.start(stand_by)
    until("the stand-by again", all_have_roles)
    write(2)

    leader = cluster.leader()
    leader.stop()
    assert "HANDOVER 0\n" in leader.output()
    until("a voter in place of the one that left", lambda: is_replaced(leader))
    write(3)
    cluster.start(leader)
    until("a role for every node", all_have_roles)
    assert cluster.query("SELECT n FROM t ORDER BY n") == [[1], [2], [3]]
