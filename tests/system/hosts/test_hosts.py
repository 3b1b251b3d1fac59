"""Administers Debian's unchanged LXD, Incus and dqlite-demo with dqlite-node: archive, changes, top, verify, restore, load and recover."""

from contextlib import ExitStack

import pytest
from harness.chroot import system
from hosts.programs import App, Incus, Lxd
from hosts.steps import Administrator

CLUSTERS = [
    pytest.param(Lxd, 1, marks=pytest.mark.shipped),
    *(pytest.param(*it, marks=pytest.mark.soak) for it in [(Incus, 1), (Lxd, 3), (Incus, 3), (App, 3)]),
]


@pytest.mark.lasts(30)
@pytest.mark.parametrize(("kind", "count"), CLUSTERS)
def test_the_steps_of_the_manual_work(private_network, debian, dist, server, folder, kind, count):
    root = debian(kind.PACKAGES) / "root"
    with system(root, dist), ExitStack() as running:
        members = [kind(root, folder / f"member{number + 1}.log") for number in range(count)]
        for member in members:
            running.callback(member.kill)
        Administrator(server, members, folder).follow_manual()
