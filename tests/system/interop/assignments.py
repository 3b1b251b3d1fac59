"""Which library each node of a mixed cluster runs on: `ours`, or that of bookworm (1.11.1), trixie (1.18.1) or sid (1.18.7)."""

import itertools

import pytest

RELEASES = ("bookworm", "trixie", "sid")
OURS, MIXED = "ours-ours-ours", "ours-sid-bookworm"
# The order of the followers does not matter.
ALL_MIXES = sorted({"-".join((first, *sorted(rest))) for first, *rest in itertools.product(("ours", *RELEASES), repeat=3) if "ours" in (first, *rest)})


def assignments(*short, long=ALL_MIXES):
    """The parameter `kinds`: a short form for `.ci/run full`, and a long one for the soak. The fixture `often` tells them apart."""
    forms = (("short", short, [pytest.mark.shipped, pytest.mark.on_disk]), ("long", long, [pytest.mark.soak, pytest.mark.on_disk]))
    return pytest.mark.parametrize("kinds", [pytest.param(it.split("-"), id=f"{form}-{it}", marks=mark) for form, mixes, mark in forms for it in mixes])
