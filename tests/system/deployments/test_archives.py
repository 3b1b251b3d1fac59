"""Locations of `--archive` with which release 4 served, although it could not create them."""


from harness import NodeProgram, free_address


def test_an_existing_node_starts_with_a_mistyped_archive(cluster) -> None:
    data, address, here = cluster.folder / "data", free_address(), cluster.folder.resolve() / "empty"
    here.mkdir()
    program = NodeProgram(cluster.program.command, cluster.program.environment, cwd=here)
    with program.serve(data, address, "--address", address, "--new-cluster"):
        cluster.program.sql(address, "CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    # Release 4 stored the absolute path. A start without the option uses the stored one.
    for number, options in enumerate((["--archive", "~/x"], ["--archive", "nas:/x"], [], ["--archive", f"{here}/~/x"], [])):
        with program.serve(data, address, *options, log_name=cluster.folder / f"start{number}") as node:
            node.wait_for("this node archives nothing")
            assert cluster.program.sql(address, "SELECT a FROM t") == ["1"], "rows"
        assert list(here.iterdir()) == [], "new directories"
