"""Debian's Go programs of another architecture on our library, beside this machine's."""

import pytest
from interop import recipes
from interop.demos import Demos, Programs

pytestmark = [pytest.mark.soak, pytest.mark.special_build("make soak-arm64")]


@pytest.fixture
def hosts(kinds, foreign, debian, dist):
    debian("sid")
    debian(f"sid-{foreign.arch}")
    known = {"sid": Programs("sid"), "ours": Programs(dist, "sid"), foreign.arch: Programs(foreign.built, f"sid-{foreign.arch}")}
    return [known[kind] for kind in kinds.split("-")]


@pytest.mark.parametrize("kinds", ["arm64-ours-sid", "sid-arm64-ours", "i386-ours-sid"])
def test_demo(cluster, hosts, foreign):
    recipes.operate(Demos(cluster), hosts, long=foreign.arch == "arm64")


@pytest.mark.parametrize("kinds", ["arm64-sid-arm64"])
def test_upgrade(cluster, hosts):
    recipes.upgrade(Demos(cluster), hosts)


@pytest.mark.parametrize("kinds", ["sid-i386-i386"])
def test_recover(cluster, hosts):
    recipes.recover(Demos(cluster), *hosts)
