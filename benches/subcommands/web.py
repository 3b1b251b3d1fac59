"""Requests of a Python web application on three machines with forked workers. The kinds take turns in each load. It needs root.

  ours          a node in each machine's first process; the loads with threads run in that process
  provisional   the same with provisional=True
  stale         the same with stale=1s
  lease         the same with reads="lease"
  local         the same with reads="local"
  tuned         the same with reads="local" and provisional=True
  postgres      PostgreSQL, which answers all queries at the primary, and waits for one of two standbys
  file          a SQLite file in WAL mode, which all workers reach without a network

Both clusters use TLS between machines, and all kinds sync each commit.
Here a BUILD is an installation: a folder with bin/dqlite-node, and with the Python package in python/:

  make install-programs wheel PREFIX=FOLDER && pip install --target FOLDER/python dist/*.whl
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from driver import Bench, Build, Parser, Table, pages
from driver.options import round_trips
from harness import Failure
from web.deployment import Deployment, Load
from web.machine import OPTIONS

KINDS = [*OPTIONS, "postgres", "file"]
PLOTTED = {"lease": "with a lease", "tuned": "with options", "postgres": "PostgreSQL", "file": "plain file"}
SETTLE_SECONDS = 1.5
C_LACKS = "package that embeds a node in Python"
LOADS = {
    "10 reads, leader": Load("page", (1, 0, 0)),
    "10 reads, follower": Load("page", (0, 1, 0)),
    "connect and 10 reads, leader": Load("fresh_page", (1, 0, 0)),
    "connect and 10 reads, follower": Load("fresh_page", (0, 1, 0)),
    "INSERT, follower": Load("insert", (0, 1, 0)),
    "INSERT, 16 threads at the leader": Load("insert", (16, 0, 0), "in_threads"),
    "INSERT, 16 threads at a follower": Load("insert", (0, 16, 0), "in_threads"),
    "INSERT, 12 workers": Load("insert", (4, 4, 4)),
    "INSERT RETURNING, follower": Load("save", (0, 1, 0)),
    "INSERT RETURNING, 12 workers": Load("save", (4, 4, 4)),
    "transaction, leader": Load("order", (1, 0, 0)),
    "transaction, follower": Load("order", (0, 1, 0)),
    "transaction, 4 at the leader": Load("order", (4, 0, 0)),
    "transaction, 4 at a follower": Load("order", (0, 4, 0)),
    "transaction, 16 threads at a follower": Load("order", (0, 16, 0), "in_threads"),
    "transaction, 12 workers": Load("order", (4, 4, 4)),
    "order with 1 look-up, 4 at the leader": Load("basket", (4, 0, 0)),
    "order with 5 look-ups, 4 at the leader": Load("basket_of_5", (4, 0, 0)),
    "order with 50 look-ups, 4 at the leader": Load("basket_of_50", (4, 0, 0)),
    "order with 1 look-up, 12 workers": Load("basket", (4, 4, 4)),
    "order with 5 look-ups, 12 workers": Load("basket_of_5", (4, 4, 4)),
    "order with 50 look-ups, 12 workers": Load("basket_of_50", (4, 4, 4)),
    "a tenth writes, 8 at followers": Load("mix", (0, 4, 4)),
    "a tenth writes, 12 workers": Load("mix", (4, 4, 4)),
}


def installation(bench: Bench, build: Build) -> Path:
    for part in ("bin/dqlite-node", "python/dqlite_embed"):
        if not Path(build.name, part).exists():
            bench.refuse(f"{build.name} has no {part}: see `benches/run web --help`")
    if os.geteuid() != 0:
        raise Failure("root is needed, for network namespaces and to run PostgreSQL as another user")
    return Path(build.name).resolve()


def find_postgres(given: Path | None) -> Path:
    """The folder with its programs: the given one, that on the PATH, or Debian's newest."""
    on_path = [Path(found).resolve().parent] if (found := shutil.which("initdb")) else []
    of_debian = sorted(Path("/usr/lib/postgresql").glob("[0-9][0-9]/bin"), reverse=True)
    folders = [folder for folder in ([given.resolve()] if given else on_path + of_debian) if (folder / "initdb").exists()]
    if not folders:
        raise Failure("initdb was not found: `apt install postgresql`, name its folder with --postgres, or leave postgres out of --kinds")
    if not importlib.util.find_spec("psycopg"):
        raise Failure(f"psycopg was not found: `{sys.executable} -m pip install 'psycopg[binary]'`, or leave postgres out of --kinds")
    subprocess.run([folders[0] / "postgres", "--version"], stdout=sys.stderr, check=True)
    return folders[0]


def start(stack: ExitStack, bench: Bench, rtt: float) -> dict[str, Deployment]:
    options, (first, *others) = bench.options, (installation(bench, build) for build in bench.builds)
    postgres = find_postgres(options.postgres) if "postgres" in options.kinds else None
    columns = {kind: (kind, first) for kind in options.kinds}
    columns |= {kind + build.suffix: (kind, other) for build, other in zip(bench.builds[1:], others) for kind in options.other_kinds}
    deployments = {}
    for label, (kind, prefix) in columns.items():
        print(f"starting {label}", file=sys.stderr)
        deployment = deployments[label] = Deployment(stack, kind, prefix, rtt)
        if postgres and kind == "postgres":
            deployment.start_postgres(postgres)
        deployment.start_application()
    os.sync()
    time.sleep(SETTLE_SECONDS)
    return deployments


def arguments(parser: Parser) -> None:
    parser.shared(runs=3, seconds=1, c_lacks=C_LACKS)
    parser.only(is_regexp=True)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--other-kinds", nargs="+", choices=OPTIONS, default=["ours"], help="those of the further builds")
    parser.add_argument("--postgres", type=Path, metavar="FOLDER", help="PostgreSQL's programs, which the user nobody must be able to run")
    parser.add_argument("--rtt", type=round_trips, nargs="+", default=[[2]], metavar="MS", help="the round trips between machines")
    parser.flag("--write", "update docs/data/web.csv and docs/web.svg")


def measure(bench: Bench, titles: list[str], rtt: float) -> tuple[Table, pages.Chart]:
    with ExitStack() as stack:
        deployments, rates = start(stack, bench, rtt), []
        table = Table(f"requests per second (p99 in ms), round trip {rtt:g} ms", *deployments)
        for title in titles:
            # A first turn opens the connections.
            for deployment in deployments.values():
                deployment.measure(LOADS[title], bench.options.seconds / 2)
            found = bench.turns(title, deployments, partial(Deployment.measure, load=LOADS[title], seconds=bench.options.seconds))
            table.row(title, *(f"{median(it.rate for it in samples):,.0f} ({median(it.p99_ms for it in samples):.1f})" for samples in found.values()))
            rates.append((title, {label: median(it.rate for it in found[kind]) for kind, label in PLOTTED.items() if kind in found}))
        for deployment in deployments.values():
            deployment.check_orders()
    return table, (f"Requests per second, {rtt:g} ms", rates)


def run(bench: Bench) -> None:
    options, titles = bench.options, list(filter(bench.wants, LOADS))
    if options.write and not set(PLOTTED) <= set(options.kinds):
        bench.refuse(f"--write needs the kinds {', '.join(PLOTTED)}")
    results = [measure(bench, titles, rtt) for rtts in options.rtt for rtt in rtts if titles]
    if options.write and results:
        pages.write_data("web", "\n\n".join(str(table) for table, _ in results))
        (pages.DOCS / "web.svg").write_text(pages.columns([chart for _, chart in results], list(PLOTTED.values())))
