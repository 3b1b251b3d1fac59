"""What operators do with `dqlite-demo` and the shell, on any three `Programs`. The results are the same as with the C library alone."""

import re
import shutil
import sqlite3
from contextlib import closing

FOUNDER = 0x2DC171858C3155BE
KEPT = "cluster-before-recover.yaml"


def expect(host, nodes, command, wanted):
    found = host.shell(nodes, command)
    assert found == wanted, f"{command}: expected {wanted!r}, found {found!r}"


def expect_voters(host, nodes):
    found = host.shell(nodes, ".cluster")
    assert sorted(found.splitlines()) == sorted(f"{node.id:x}|{node.address}|voter" for node in nodes), found


def use_every_command(demos, host, leader):
    nodes, folder = demos.live(), demos.cluster.folder
    expect(host, nodes, ".leader", leader.address)
    expect_voters(host, nodes)
    assert nodes[0].id == FOUNDER
    for weight, node in enumerate(nodes, 3 + demos.cluster.number(leader)):
        expect(host, nodes, f".weight {node.address} {weight}", "")
        expect(host, nodes, f".describe {node.address}", f"{node.address}|0|{weight}")
    count = host.shell(nodes, "SELECT count(*) FROM model")
    assert re.sub(r"\D", "", count.splitlines()[-1]) == str(len(demos.keys)), count
    # Later shells ask for the rows of an INSERT, which 1.11 refuses ("not an error").
    if host.name == "bookworm" or demos.hosts[leader].name != "bookworm":
        key = f"shell{len(demos.keys)}"
        expect(host, nodes, f"INSERT INTO model(key, value) VALUES('{key}', 'by the shell')", "")
        demos.keys[key] = "by the shell"
    assert "no such table: nowhere" in host.shell(nodes, "SELECT a FROM nowhere")
    for node in nodes:
        expect(host, nodes, f".dump {node.address} demo", "OK")
        with closing(sqlite3.connect(folder / "demo")) as dump:
            assert dump.execute("PRAGMA integrity_check").fetchone() == ("ok",)
            # A follower may be a heartbeat behind.
            assert node is not leader or dump.execute("SELECT count(*) FROM model").fetchone() == (len(demos.keys),)
        for file in folder.glob("demo*"):
            file.unlink()


def operate(demos, hosts, long):
    """Every node leads. Then the leader, or in the long form each node, is killed and comes back, and a node is replaced."""
    nodes = demos.form(hosts)
    for node, own in zip(nodes, hosts):
        demos.cluster.transfer(node)
        demos.put(*nodes)
        for host in hosts if long else [own]:
            use_every_command(demos, host, node)
    for node in nodes if long else [demos.leader()]:
        demos.kill(node)
        demos.put(*demos.live())
        demos.start(node)
        demos.check_keys()
    replace(demos, long)


def replace(demos, long):
    """The shell removes a lost node, and a new one joins at its address. go-dqlite may take half a minute to give it a vote."""
    lost = demos.cluster.followers()[-1]
    demos.kill(lost)
    left, old_id = demos.live(), lost.id
    host = demos.hosts[left[0]]
    expect(host, left, f".remove {lost.address}", "")
    expect_voters(host, left)
    assert "Error" in host.shell(left, f".remove {lost.address}")
    demos.put(left[0])
    demos.cluster.empty(lost)
    demos.join(lost, demos.hosts[lost], demos.leader(), may_stay_spare=not long)
    assert lost.id != old_id
    demos.check_keys()


def upgrade(demos, hosts):
    """From each host to the next as the manual says: node by node, the leader last."""
    nodes = demos.form([hosts[0]] * 3)

    def move(node, host):
        demos.stop(node)
        demos.put(demos.live()[0])
        demos.start(node, host)
        demos.wait("its description", lambda: host.shell([demos.leader()], f".describe {node.address}").startswith(f"{node.address}|"))
        demos.wait("it knows the leader", lambda: host.shell([node], ".leader") == demos.leader().address)
        demos.put(node)

    for host in hosts[1:]:
        for node in sorted(nodes, key=demos.cluster.leads):
            move(node, host)
        demos.check_keys()


def reconfigure(host, node, voters):
    """The shell writes a new list of members into the node's directory."""
    members, kept = node.directory.with_name("members.yaml"), node.directory / KEPT
    members.write_text("".join(f"- Address: {it.address}\n  ID: {it.id}\n  Role: 0\n" for it in voters))

    def kept_addresses():
        return re.findall(r'^- Address: "(.*)"$', kept.read_text(), re.MULTILINE)

    expect(host, [node], f".reconfigure {node.directory} {members}", "OK")
    if not host.is_c:
        # Ours keeps the former members as such a list, which further recoveries do not change.
        former = kept_addresses()
        assert len(former) > 1 and node.address in former, former
        for path in (kept, members):
            expect(host, [node], f".reconfigure {node.directory} {path}", "OK")
        assert kept_addresses() == former


def recover(demos, before, shell, after):
    """Two of three are lost for good. The survivor becomes the only voter, and new nodes join it."""
    survivor, *lost = demos.form([before] * 3)
    demos.put(*demos.live())
    # With two voters left, a write proves that the survivor has all keys on its own disk.
    demos.kill(lost[0])
    demos.put(survivor)
    demos.kill(lost[1])
    demos.wait("no leader of a minority", lambda: demos.leader_now() is None)
    # On SIGTERM it would wait for a node to hand over to.
    demos.kill(survivor)
    reconfigure(shell, survivor, [survivor])
    demos.start(survivor, after)
    assert demos.leader() is survivor
    assert demos.roles() == {survivor.address: "voter"}, demos.roles()
    demos.check_keys()
    for host in (after, shell):
        demos.put(demos.join(demos.cluster.new(), host, survivor))
    demos.kill(survivor)
    assert (survivor.directory / KEPT).exists() != shell.is_c
    demos.check_keys()


def recover_by_copy(demos, before, shell, after):
    """A majority is lost, and one of them gets the survivor's directory, except the file that says who it is."""
    survivor, other, lost = demos.form([before] * 3)
    demos.put(*demos.live())
    # With two voters left, a write proves that the survivor has all keys on its own disk.
    demos.kill(lost)
    demos.put(survivor)
    demos.kill(other, survivor)
    reconfigure(shell, survivor, [survivor, other])
    for file in other.directory.iterdir():
        if file.name != "info.yaml":
            file.unlink()
    shutil.copytree(survivor.directory, other.directory, ignore=shutil.ignore_patterns("info.yaml"), dirs_exist_ok=True)
    for node in (survivor, other):
        demos.start(node, after)
    demos.leader()
    assert demos.roles() == {survivor.address: "voter", other.address: "voter"}, demos.roles()
    demos.put(survivor, other)
    demos.check_keys()
