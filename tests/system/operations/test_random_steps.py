"""Does what operators do to a cluster of real `dqlite-node` processes, in random order.

The steps: stop, kill, reboot, cut the power, lose a disk, replace, grow, shrink, transfer, back up, restore, recover, bring old
nodes back, renumber, upgrade. Half of the offline commands are killed midway and run again. After each step:
- a majority of running members has a leader within a minute, and no member has lost its vote without a replacement;
- no acknowledged row is lost, except by a restore or a recovery;
- no node has exited, unless its own cluster removed it;
- `verify` has no finding;
- `status` does not say healthy when members disagree.
A seed fixes the random choices, but not the timing. A failure shows the steps.
"""

import pytest
from harness import Cluster, Failure, NodeProgram
from operations.offline import Recovery
from operations.procedures import Rescue
from operations.site_state import Site
from operations.steps import Operator

DRAWS = 6


@pytest.fixture(params=range(DRAWS), ids="draw{}".format)
def draw(request, seed):
    """Each seed of the runner stands for several."""
    return (seed - 1) * DRAWS + request.param


def operate(cluster, recovery, seed, first_release, steps):
    # With a short grace period, stand-bys replace the voters that are away.
    site = Site(cluster, *(["--role-grace", "1"] if seed % 2 else []))
    operator = Operator(site, seed, recovery)
    print(operator.found(first_release))
    with site.rows.written_in_background():
        for _ in range(steps):
            print(operator.step())
            site.check()
        while step := operator.start():
            print(step)
        site.check()


@pytest.mark.shipped
@pytest.mark.lasts(40)
def test_an_operator_takes_random_steps(cluster, server, recovery, draw, size):
    operate(cluster, recovery, draw, server, size("steps", 15))


@pytest.mark.soak
@pytest.mark.lasts(40)
def test_an_operator_upgrades_from_the_last_release(cluster, server, recovery, earlier_release, draw, size):
    built = earlier_release("last")
    earlier = NodeProgram([built / "dqlite-node"], {**server.environment, "LD_LIBRARY_PATH": str(built)})
    operate(cluster, recovery, draw, earlier, size("steps", 15))


@pytest.mark.shipped
def test_a_published_procedure_ends_a_quorum_loss(cluster, c_host, libraries, recovery, folder, draw):
    """The C library runs every tenth draw, and those that fail: it shows that the procedure itself is right."""

    def control():
        print("with the C library:")
        (folder / "control").mkdir()
        with Cluster(libraries("sid"), folder=folder / "control") as other:
            Rescue(other, libraries("sid"), Recovery("sid", folder), draw).run()

    try:
        Rescue(cluster, c_host, recovery, draw).run()
    except Failure:
        control()
        raise
    if draw % 10 == 0:
        control()
