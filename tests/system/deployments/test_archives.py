"""Mistyped locations of `--archive` on a node that exists already."""


from harness import NodeProgram, free_address


def test_an_existing_node_refuses_a_mistyped_archive(cluster) -> None:
    data, address, here = cluster.folder / "data", free_address(), cluster.folder.resolve() / "empty"
    here.mkdir()
    program = NodeProgram(cluster.program.command, cluster.program.environment, cwd=here)
    with program.serve(data, address, "--address", address, "--new-cluster"):
        cluster.program.sql(address, "CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    # Release 4 stored the absolute path.
    for location in "~/x", "nas:/x", f"{here}/~/x":
        program.refuse("--archive off", "--data", data, "--archive", location)
        assert list(here.iterdir()) == [], "new directories"
    with program.serve(data, address, "--archive", "off"):
        assert cluster.program.sql(address, "SELECT a FROM t") == ["1"], "rows"
