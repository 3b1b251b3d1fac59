"""Bulk jobs through each interface, beside plain SQLite on a file. Prints ours / plain: below 1 is better.

A figure is processor time, of the client and the node together, with the work that a job leaves behind, such as a snapshot. The plain
side is `sqlite3` or the same program, on a file in WAL mode that syncs each commit. The two sides run each job one after the other, and
a ratio is the median of those pairs. Rows have about 200 bytes.

Without delay, each job runs at the given size and at a tenth of it. Its growth is the ratio of the two times. With a round trip, the
groups that have a server run at the smaller size, and the table also has the elapsed time.

The groups are shell, many databases, Python, Node.js, Rust and go-dqlite. Python and Node.js need an installation with the packages
unpacked in python/ and node_modules/, and are left out otherwise. Rust is built from this checkout, and runs only with the first build.
"""

from __future__ import annotations

import itertools
import random
import resource
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import cache, partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from driver import Bench, Build, Parser, Table
from harness import ROOT, Cluster, Failure, Relays, retry
from harness.examples import example
from harness.tools import node_packages

SOURCES = ROOT / "benches/jobs"
TABLE = "(id INTEGER PRIMARY KEY, sender TEXT, amount REAL, sent DATE, body TEXT)"
SQLITE = "sqlite3 -bail -cmd 'PRAGMA synchronous=FULL'"
PLAIN = f"{SQLITE} plain.db"
CHECK = "'PRAGMA quick_check'"
# The ratio from which a job counts as slow.
SLOW = 2
TIMEOUT = 1800


class Cost(NamedTuple):
    processor: float
    elapsed: float


class Job(NamedTuple):
    name: str
    ours: Callable[[], object]
    plain: Callable[[], object]


# The cost of our side and of the plain side, by job.
Pairs = dict[str, tuple[Cost, Cost]]


def arguments(parser: Parser) -> None:
    parser.shared(runs=3, seconds=None, c_lacks="dqlite-node")
    parser.only()
    parser.rtt("0,2")
    parser.number("--rows", 500_000, "rows of the large database")
    parser.number("--databases", 1000, "small databases")


class Site(ExitStack):
    """A folder, and the processes that outlive a job."""

    def __init__(self, bench: Bench, build: Build, rtt: float) -> None:
        super().__init__()
        self.bench, self.build, self._rtt = bench, build, rtt
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        self.program = build.server()
        self.command = shlex.join(self.program.command)
        self.pids: list[int] = []

    def serve(self) -> tuple[Cluster, str]:
        """Starts a node. Returns it with its address, which is behind the delay."""
        cluster = self.enter_context(Cluster(self.program, self.enter_context(Relays(self._rtt)) if self._rtt else None, folder=self.folder))
        cluster.patience = 300
        (node,) = cluster.grow(1, "--pages", "write")
        self.pids.append(node.pid)
        return cluster, node.call("leader")["address"]

    def shell(self, command: str, until: bytes = b"") -> None:
        """Runs a command to its end, or until it prints this text."""
        output = subprocess.PIPE if until else subprocess.DEVNULL
        with tempfile.TemporaryFile() as errors:
            with subprocess.Popen(["sh", "-c", command], cwd=self.folder, env=self.program.environment, stdout=output, stderr=errors) as process:
                # A wait with a timeout polls, which adds up to 50 ms.
                limit = threading.Timer(TIMEOUT, process.kill)
                limit.start()
                try:
                    is_done = any(until in line for line in process.stdout) if process.stdout else process.wait() == 0
                finally:
                    limit.cancel()
                    process.kill()
            if not is_done:
                errors.seek(0)
                raise Failure(f"{command}: {errors.read().decode(errors='replace')}")

    def job(self, name: str, ours: str, plain: str) -> Job:
        return Job(name, partial(self.shell, ours), partial(self.shell, plain))

    def archive(self, cluster: Cluster, address: str) -> None:
        """Stores the databases in the folder `archive`."""
        with cluster.spawn("archiver", *self.program.command, "archive", "--servers", address, "--to", self.folder / "archive"):
            retry("the archive", lambda: self.program.attempt("verify", "--servers", address, "--from", self.folder / "archive"), TIMEOUT)

    def _processor_seconds(self) -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        # Linux derives the ID of a process's processor clock in this way; /proc counts only hundredths.
        return children.ru_utime + children.ru_stime + sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)

    def cost(self, work: Callable[[], object]) -> Cost:
        before, began = self._processor_seconds(), time.monotonic()
        work()
        elapsed = time.monotonic() - began
        return Cost(self.settle() - before, elapsed)

    def settle(self) -> float:
        """Waits until the processes are idle. Returns their processor time."""
        last, now = -1.0, self._processor_seconds()
        while now - last > 0.005:
            time.sleep(0.1)
            last, now = now, self._processor_seconds()
        return now


def write_inputs(folder: Path, rows: int) -> None:
    generator = random.Random(1)
    values = [(it, f"user{generator.randrange(rows)}", it / 4, f"2026-{it % 12 + 1:02}-{it % 28 + 1:02}", generator.randbytes(80).hex()) for it in range(rows)]
    files = {
        "rows.csv": ["id,sender,amount,sent,body", *(",".join(map(str, row)) for row in values)],
        "inserts.sql": ["BEGIN;", *(f"INSERT INTO scripted VALUES{row};" for row in values[::5]), "COMMIT;"],
        "reads.sql": [f"SELECT sender FROM t WHERE id = {it};" for it in range(0, rows, 25)],
        "commits.sql": [f"UPDATE t SET amount = 1 WHERE id = {it};" for it in range(0, rows, 250)],
    }
    for name, lines in files.items():
        (folder / name).write_text("\n".join(lines) + "\n")


def shell(site: Site, rows: int) -> Iterator[Job]:
    write_inputs(site.folder, rows)
    cluster, address = site.serve()
    node, at = site.command, f"--servers {address}"
    sql, tables = f"{node} sql {at}", f"CREATE TABLE t{TABLE}; CREATE TABLE scripted{TABLE}"
    site.shell(f"{sql} app '{tables}' && {PLAIN} 'PRAGMA journal_mode=WAL; {tables}'")
    yield site.job("sql: .import", f"{sql} app '.import rows.csv t'", f"{PLAIN} '.import --csv --skip 1 rows.csv t'")
    feed = partial(site.shell, f"exec {node} changes {at} --state feed --initial app", until=b'"op":"commit"')
    yield Job("changes --initial", feed, partial(site.shell, f"{PLAIN} -json 'SELECT * FROM t'"))
    for name, file in ("INSERTs", "inserts"), ("reads", "reads"), ("commits", "commits"):
        yield site.job(f"sql: script of {name}", f"{sql} app <{file}.sql", f"{PLAIN} <{file}.sql")
    for ours, plain in ("csv", "csv"), ("json", "json"), ("table", "column"):
        yield site.job(f"sql: all rows as {ours}", f"{sql} --format {ours} app 'SELECT * FROM t'", f"{PLAIN} -{plain} 'SELECT * FROM t'")
    yield site.job("sql: .dump", f"{sql} app .dump >ours.sql", f"{PLAIN} .dump >plain.sql")
    yield site.job("sql: read a dump", f"{sql} dumped <ours.sql", f"{SQLITE} dumped.db <ours.sql")
    statements = {"CREATE INDEX": "CREATE INDEX a ON t(sender)", "UPDATE of all rows": "UPDATE t SET amount = amount + 1",
                  "integrity_check": "PRAGMA integrity_check", "VACUUM": "VACUUM"}
    for name, statement in statements.items():
        yield site.job(f"sql: {name}", f"{sql} app '{statement}'", f"{PLAIN} '{statement}'")
    if runner := site.build.program("dqlite-run"):
        (site.folder / "stub.db").write_text(f"dqlite://{address}/app\n")
        for name, words in {"all rows as csv": "-csv 'SELECT * FROM t'", "script of reads": "<reads.sql", "CREATE INDEX": "'CREATE INDEX b ON t(sent)'",
                            "join": "'SELECT sum(b.amount) FROM t a JOIN t b USING (sender)'"}.items():
            yield site.job(f"dqlite-run: {name}", f"{shlex.quote(str(runner))} {SQLITE} stub.db {words}", f"{PLAIN} {words}")
    yield site.job("backup", f"{node} backup {at} app backup.db", f"{PLAIN} '.backup copy.db' && {SQLITE} copy.db {CHECK}")
    yield site.job("verify", f"{node} verify {at}", f"{PLAIN} 'PRAGMA integrity_check' '.open dumped.db' 'PRAGMA integrity_check'")
    site.archive(cluster, address)
    copies = f"{SQLITE} first.db '.restore copy.db' {CHECK} '.open second.db' '.restore dumped.db' {CHECK}"
    yield site.job("restore from an archive", f"{node} restore --new replayed --address {address} --from archive", copies)
    yield site.job("load", f"{node} load {at} loaded copy.db", f"{SQLITE} loaded.db 'PRAGMA journal_mode=WAL' '.restore copy.db' {CHECK}")
    yield site.job("restore", f"{node} restore --new restored --address {address} app=copy.db", f"{SQLITE} restored.db '.restore copy.db' {CHECK}")
    yield site.job("check", f"{node} check restored", f"{SQLITE} restored.db {CHECK}")
    yield site.job("export", f"{node} export --from restored app exported.db", f"{SQLITE} restored.db '.backup third.db' {CHECK}")


def many(site: Site, count: int) -> Iterator[Job]:
    cluster, address = site.serve()
    node, at = site.command, f"--servers {address}"
    fill = "BEGIN; CREATE TABLE t(a); INSERT INTO t VALUES(randomblob(1000)); COMMIT;"

    def each(*lines: str) -> str:
        """The command that runs these lines for each plain database, whose name replaces {}."""
        with tempfile.NamedTemporaryFile("w", dir=site.folder, delete=False) as script:
            script.writelines(line.format(f"tenant{number}") + "\n" for number in range(count) for line in (".open {}.db", *lines))
        return f"{SQLITE} <{shlex.quote(script.name)}"

    def copy(ending: str) -> str:
        return each(f".backup {{}}.{ending}", "PRAGMA quick_check;")

    for number in range(count):
        with closing(cluster[1].open(f"tenant{number}")) as db:
            db.execute(fill)
    site.shell(each("PRAGMA journal_mode=WAL;", fill))
    yield site.job("many databases: backup", f"{node} backup {at} --all backup", copy("backup"))
    yield site.job("many databases: verify", f"{node} verify {at}", each("PRAGMA integrity_check;"))
    yield site.job("many databases: restore", f"{node} restore --new restored --address {address} backup", copy("restored"))
    site.archive(cluster, address)
    yield site.job("many databases: restore from an archive", f"{node} restore --new replayed --address {address} --from archive", copy("replayed"))
    site.pids.clear()
    cluster[1].stop()
    directory = shlex.quote(str(cluster[1].directory))
    yield site.job("many databases: check", f"{node} check {directory}", each("PRAGMA quick_check;"))
    yield site.job("many databases: export", f"{node} export --from {directory} --all exported", copy("exported"))


def steps(rows: int) -> Iterator[tuple[str, str, int, str]]:
    """The jobs of the programs in benches/jobs: the name, how to run the statements, how often, and their text. ? counts from 0.

    "together" is one transaction, "connect" opens a connection each time, and with "alone" each statement commits.
    """
    key = f"? * 7919 % {rows}"
    row = f"SELECT k, 'user' || (k * 7919 % {rows}), k / 4.0, printf('%0160d', k)"
    yield "INSERT of all rows", "alone", 1, f"INSERT INTO t WITH n(k) AS (SELECT 0 UNION ALL SELECT k + 1 FROM n LIMIT {rows}) {row} FROM n"
    yield "INSERTs in one transaction", "together", rows // 5, f"INSERT INTO t {row} FROM (SELECT {rows} + ? AS k)"
    yield "all rows", "alone", 1, "SELECT * FROM t"
    yield "scans", "alone", 10, "SELECT sum(amount) FROM t"
    yield "CREATE INDEX", "alone", 1, "CREATE INDEX by_sender ON t(sender)"
    yield "reads by index", "alone", rows // 10, f"SELECT body FROM t WHERE sender = printf('user%d', {key})"
    yield "connect and read", "connect", rows // 250, "SELECT body FROM t WHERE id = 1"
    yield "one-row commits", "alone", rows // 250, f"UPDATE t SET amount = amount + 1 WHERE id = {key}"
    yield "savepoints", "together", rows // 25, f"SAVEPOINT s;UPDATE t SET amount = 0 WHERE id = {key};ROLLBACK TO s;RELEASE s"
    yield "UPDATE of all rows", "alone", 1, "UPDATE t SET amount = amount + 1"
    yield "blobs of 1 MB", "alone", max(1, rows // 10_000), "INSERT INTO files VALUES(randomblob(1000000))"
    yield "backup API", "backup", 0, ""
    yield "DELETE of half", "alone", 1, "DELETE FROM t WHERE id % 2"
    yield "VACUUM", "alone", 1, "VACUUM"
    yield "DROP TABLE", "alone", 1, "DROP TABLE t"


def program(site: Site, group: str, rows: int, command: Sequence[str | Path], *words: str, **variables: str) -> Iterator[Job]:
    """The steps, in one process for each side. It reads a step from a line, and answers with a line."""

    def start(side: str) -> subprocess.Popen[str]:
        process = site.enter_context(subprocess.Popen([*command, side, *words], cwd=site.folder, env={**site.program.environment, **variables},
                                                      stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        site.callback(process.kill)
        site.pids.append(process.pid)
        return process

    def ask(process: subprocess.Popen[str], *fields: object) -> None:
        print(*fields, sep="\t", file=process.stdin, flush=True)
        if not (process.stdout and process.stdout.readline()):
            raise Failure(f"{group}: the program has ended at {fields}, see above")

    ours, plain = start("ours"), start("plain")
    ask(plain, "alone", 1, "PRAGMA journal_mode=WAL;PRAGMA synchronous=FULL")
    for process in ours, plain:
        ask(process, "alone", 1, "CREATE TABLE t(id INTEGER PRIMARY KEY, sender TEXT, amount REAL, body TEXT);CREATE TABLE files(data)")
    for name, how, times, sql in steps(rows):
        if how != "backup" or group == "Python":
            yield Job(f"{group}: {name}", partial(ask, ours, how, times, sql), partial(ask, plain, how, times, sql))


def python(site: Site, rows: int) -> Iterator[Job]:
    if (site.build.folder / "python/dqlite_embed").exists():
        yield from program(site, "Python", rows, [sys.executable, SOURCES / "steps.py"], PYTHONPATH=str(site.build.folder / "python"))


def nodejs(site: Site, rows: int) -> Iterator[Job]:
    entry = site.build.folder / "node_modules/dqlite-embed/lib/index.js"
    if entry.exists() and (path := node_packages.search_path()):
        yield from program(site, "Node.js", rows, ["node", "--no-warnings", SOURCES / "steps.mjs"], str(entry), PATH=path)


def rust(site: Site, rows: int) -> Iterator[Job]:
    if site.build is site.bench.builds[0]:
        yield from program(site, "Rust", rows, [example("steps")])


@cache
def go_program(work: Path) -> Path:
    subprocess.run(["go", "build", "-buildvcs=false", "-tags", "libsqlite3", "-o", work / "steps", "."], cwd=SOURCES, check=True)
    return work / "steps"


def go(site: Site, rows: int) -> Iterator[Job]:
    yield from program(site, "go-dqlite", rows, [go_program(site.bench.work)], site.serve()[1])


Group = Callable[[Site, int], Iterator[Job]]
GROUPS: dict[str, Group] = {"shell": shell, "many databases": many, "Python": python, "Node.js": nodejs, "Rust": rust, "go-dqlite": go}
WITH_SERVER = (shell, many, go)


def measure(bench: Bench, group: Group, size: int, rtt: float) -> dict[str, list[Pairs]]:
    """The runs of each build. The side that begins alternates from run to run."""
    orders = {build: itertools.cycle((1, -1)) for build in bench.builds}

    def once(build: Build) -> Pairs:
        order, pairs = next(orders[build]), {}
        with Site(bench, build, rtt) as site:
            for job in group(site, size):
                site.settle()
                ours, plain = [site.cost(side) for side in (job.ours, job.plain)[::order]][::order]
                pairs[job.name] = ours, plain
        return pairs

    return bench.turns(f"{group.__name__}, size {size}, round trip {rtt:g} ms", bench.sides, once)


def medians(runs: list[Pairs], job: str, figure: str = "processor") -> tuple[float, float, float]:
    """Our time, the plain side's, and their ratio."""
    pairs = [[getattr(cost, figure) for cost in run[job]] for run in runs]
    return median(ours for ours, _ in pairs), median(plain for _, plain in pairs), median(ours / plain for ours, plain in pairs)


def report(bench: Bench, rtt: float) -> None:
    options = bench.options
    rows: dict[str, list[tuple[str, list[float]]]] = {label: [] for label in bench.sides}
    for name, group in GROUPS.items():
        if not bench.wants(name) or rtt and group not in WITH_SERVER:
            continue
        print(f"{name}, round trip {rtt:g} ms", file=sys.stderr)
        size = options.databases if group is many else options.rows
        small = measure(bench, group, size // 10, rtt)
        for label, runs in (small if rtt else measure(bench, group, size, rtt)).items():
            if not runs[0]:
                print(f"{name} is left out for {label}: see --help", file=sys.stderr)
            for job in runs[0]:
                times = medians(runs, job)
                more = medians(runs, job, "elapsed")[:2] if rtt else [large / it for large, it in zip(times[:2], medians(small[label], job))]
                rows[label].append((job, [*times, *more]))
    share, last = (10, ("elapsed s", "plain elapsed s")) if rtt else (1, ("growth", "plain growth"))
    for label, found in rows.items():
        title = f"{label}: {options.rows // share:,} rows or {options.databases // share:,} databases, round trip {rtt:g} ms"
        table = Table(title, "processor s", "plain processor s", "ratio", *last)
        for job, figures in sorted(found, key=lambda row: -row[1][2]):
            table.row(job, *figures)
        if found:
            print(f"\n{sum(figures[2] > SLOW for _, figures in found)} of {len(found)} jobs take over {SLOW} times the processor time of plain SQLite.")


def run(bench: Bench) -> None:
    if bench.options.rows < 2500 or bench.options.databases < 10:
        bench.refuse("expected at least 2,500 rows and 10 databases, so that each job has work at a tenth of that")
    for rtt in bench.options.rtt:
        report(bench, rtt)
