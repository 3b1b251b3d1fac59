"""Kills nodes, archivers and the store at random, then compares every position of the archive with a model."""

from archive.chaos import COMMITS_PER_FAULT, Run
from archive.stores import in_each_store


@in_each_store
def test_every_commit_is_restorable_after_kills(cluster, archive, chance, pytestconfig):
    run, faults = Run(cluster, archive, chance), pytestconfig.option.faults
    kinds = [run.kill_node, run.kill_archivers, run.kill_store]
    order = [kind for _ in range(faults) for kind in chance.sample(kinds, len(kinds))]
    for fault in order[:faults]:
        before = chance.randrange(1, COMMITS_PER_FAULT)
        for _ in range(before):
            run.commit()
        for _ in fault():
            for _ in range(COMMITS_PER_FAULT - before):
                run.commit()
    run.compare()
