"""The shipped library's size. Only builds of one profile compare, so the quick form leaves it out."""

import subprocess

from comparison.life import Count, Life

SIZE = "KiB, stripped"


def live(run):
    stripped = run.folder / "stripped.so"
    subprocess.run(["strip", "-o", stripped, run.build.libraries / "libdqlite.so.0"], check=True)
    run.results[SIZE] = stripped.stat().st_size >> 10


LIFE = Life("library", live, usual={}, counts=(Count(SIZE, tolerance=1.05),), quick_sizes=())
