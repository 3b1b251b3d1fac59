"""Locations of `--archive` with which release 4 served, although it could not create them."""

from deployment import Deployment, expect
from harness import NodeProgram, free_address


def an_existing_node_starts_with_a_mistyped_archive(site: Deployment) -> None:
    data, address, here = site.folder / "data", free_address(), site.folder.resolve() / "empty"
    here.mkdir()
    program = NodeProgram(site.program.command, site.program.environment, cwd=here)
    with program.serve(data, address, "--address", address, "--new-cluster"):
        site.sql(address, "CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    # Release 4 stored the absolute path. A start without the option uses the stored one.
    for number, options in enumerate((["--archive", "~/x"], ["--archive", "nas:/x"], [], ["--archive", f"{here}/~/x"], [])):
        with program.serve(data, address, *options, log_name=site.folder / f"start{number}") as node:
            node.wait_for("this node archives nothing")
            expect(site.sql(address, "SELECT a FROM t"), ["1"], "rows")
        expect(list(here.iterdir()), [], "new directories")


SCENARIOS = [an_existing_node_starts_with_a_mistyped_archive]
