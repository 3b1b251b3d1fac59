"""All lives, and the files that go with them."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from comparison import container, files, go_host, orders, servers, web

LIVES = {life.name: life for life in (go_host.LIFE, servers.LIFE, web.LIFE, web.LIFE_WITH_LEASES, orders.LIFE, container.LIFE, files.LIFE)}
QUICK_LIVES = [name for name, life in LIVES.items() if life.quick_sizes]
ACCEPTED, RECORDED = Path(__file__).with_name("accepted.txt"), Path(__file__).with_name("recorded.json")


def measure(build, names, folder, is_quick, on_end=lambda *_: None):
    """The results by life and size. The runs of the quick form mostly wait, so they overlap."""
    runs = [(name, size) for name in names for size in LIVES[name].sizes(is_quick)]

    def run(name, size):
        begun = time.monotonic()
        results = LIVES[name].run(build, size, folder / f"{name}-{size.split()[0]}", is_quick)
        on_end(name, size, time.monotonic() - begun)
        return results

    with ThreadPoolExecutor(len(runs) if is_quick else 1) as pool:
        results = dict(zip(runs, pool.map(run, *zip(*runs))))
    return {name: {size: results[name, size] for size in LIVES[name].sizes(is_quick)} for name in names}


def load(path):
    """Results by life and size."""
    return json.loads(Path(path).read_text())


def save(path, results):
    Path(path).write_text(json.dumps(results, indent=1) + "\n")
