"""One run of a subcommand: its builds, their nodes and turns, and what it has found."""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from harness import ROOT, Cluster, Failure, Relays
from harness.examples import example
from harness.tools import paired

from . import machine, report
from .builds import Build, distinguish
from .options import OUT, Parser

S = TypeVar("S")
T = TypeVar("T")
Figures = dict[str, Any]
# The names of loads, each with its figures: numbers or texts, or None where a build has none.
Results = Iterator[tuple[str, Figures]]


class Bench(ExitStack):
    def __init__(self, name: str, parser: Parser, options: argparse.Namespace) -> None:
        super().__init__()
        self.options, self._parser = options, parser
        OUT.mkdir(parents=True, exist_ok=True)
        if options.dir:
            if not options.dir.is_dir():
                self.refuse(f"--dir: {options.dir} is no folder")
            tempfile.tempdir = str(options.dir.resolve())
        # For what is compiled.
        self.work = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="work-", dir=OUT)))
        names = [*(options.builds or (str(ROOT / it) if it == "dist" else it for it in options.default_builds)), *options.against]
        self.builds = [Build(name, options.runtime, self.work) for name in names]
        self.builds[0].node_program = options.node_program or self.builds[0].node_program
        distinguish(self.builds)
        if len(set(names)) < len(names):
            self.refuse("each build can be named once")
        if options.c_lacks and any(build.is_c for build in self.builds):
            self.refuse(f"the C library has no {options.c_lacks}: compare with an earlier release instead")
        self._log = OUT / f"{'results' if name == 'compare' else name}.jsonl"
        self._began, self._has_measured = time.monotonic(), False
        self._values: report.Values = {}
        self._missed: list[str] = []

    def refuse(self, reason: str) -> NoReturn:
        self._parser.error(reason)

    @property
    def sides(self) -> dict[str, Build]:
        return {build.label: build for build in self.builds}

    def beside_c(self, suite: str = "sid") -> tuple[list[Build], Build]:
        """For benchmarks that always have one C library: the builds of this one, and the C library that was named, or else that of `suite`."""
        ours, named = ([build for build in self.builds if build.is_c == is_c] for is_c in (False, True))
        if not ours or len(named) > 1:
            self.refuse("a build of this library expected, and at most one C library")
        return ours, named[0] if named else Build(suite, None, self.work)

    def wants(self, load: str) -> bool:
        return bool(re.search(self.options.only, load))

    # Nodes and loads

    @contextmanager
    def hosts(
        self, build: Build, *options: str, count: int = 1, joined: int | None = None, rtt: float | None = None, metrics: bool = False,
        parent: Path | None = None, environment: Mapping[str, str] | None = None, wrapper: Iterable[str] = ()
    ) -> Iterator[Cluster]:
        """Fresh voters in tools/host.c, of which the first `joined` run, by default all. Any `rtt` adds relays, which their `address` avoids."""
        with tempfile.TemporaryDirectory(prefix="bench-", dir=parent) as folder, ExitStack() as stack:
            cluster = stack.enter_context(Cluster(build.parts[0].host, stack.enter_context(Relays(rtt)) if rtt is not None else None, folder=Path(folder)))
            cluster.patience = 300
            for number in range(1, count + 1):
                part = build.parts[(number - 1) % len(build.parts)]
                variables = {**({"LIBDQLITE_METRICS": cluster.metrics_address(number)} if metrics else {}), **(environment or {})}
                # That release lacks most options.
                cluster.new(*(() if part.name == "bookworm" else options), host=part.host, environment=variables, wrapper=list(wrapper))
                if number <= (joined or count):
                    cluster.join(number)
            yield cluster

    @contextmanager
    def servers(self, build: Build, **variables: str) -> Iterator[Cluster]:
        """A cluster of dqlite-node, without nodes yet."""
        with tempfile.TemporaryDirectory(prefix="bench-") as folder, Cluster(build.server(**variables), folder=Path(folder)) as cluster:
            yield cluster

    def prepare(self) -> None:
        """Compiles now, where a first use would disturb the measurement."""
        _ = self.load_program, [part.host for build in self.builds for part in build.parts]

    @cached_property
    def load_program(self) -> Path:
        return self.options.load.absolute() if self.options.load else example("load")

    @cached_property
    def sqlite_load(self) -> Path:
        program = self.work / "sqlite-load"
        subprocess.run(["cc", "-std=gnu2x", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, ROOT / "benches/sqlite-load.c", "-lsqlite3"], check=True)
        return program

    @contextmanager
    def loading(
        self, target: str | list[str | Path], words: str = "", timeout: float | None = 600, environment: Mapping[str, str] | None = None, **defaults: object
    ) -> Iterator[tuple[subprocess.Popen[bytes], Figures]]:
        """Runs benches/load on an address, or a command with the same options. `words` override `defaults`.

        After the block, waits for the load's end and fills in the figures.
        """
        settings = {**defaults, **dict(word.split("=") for word in words.split())}
        command = [self.load_program, f"address={target}"] if isinstance(target, str) else target
        figures: Figures = {}
        with subprocess.Popen([*command, *(f"{name}={value}" for name, value in settings.items())], stdout=subprocess.PIPE, env=environment) as process:
            try:
                yield process, figures
                printed, _ = process.communicate(timeout=timeout and timeout + float(str(settings.get("seconds", 0))))
            finally:
                process.kill()
        if process.returncode:
            raise Failure(f"the load exited with {process.returncode}, see above")
        figures.update(json.loads(printed))

    def load(self, target: str | list[str | Path], words: str = "", **more: Any) -> Figures:
        """`loading` with nothing beside it."""
        with self.loading(target, words, **more) as (_, figures):
            return figures

    # Turns and the report

    def turns(self, load: str, sides: Mapping[str, S], measure: Callable[[S], T], runs: int | None = None) -> dict[str, list[T]]:
        """What `measure` gives for each side in each run. The order alternates."""

        def turn(label: str) -> T:
            self.log(load, label, found := measure(sides[label]))
            return found

        return dict(zip(sides, paired.in_turns(list(sides), runs or self.options.runs, turn)))

    def compare(self, measure: Callable[[Build], Results]) -> None:
        """Lets the builds take turns. Their figures make the last table of the report."""

        def turn(build: Build) -> None:
            for load, figures in measure(build):
                print(f"{build.label}: {load}: {'; '.join(f'{name} {report.number(value)}' for name, value in figures.items())}", file=sys.stderr)
                self.log(load, build.label, figures)
                for name, value in figures.items():
                    self._values.setdefault((load, name), {}).setdefault(build.label, []).extend([] if value is None else [value])

        paired.in_turns(self.builds, self.options.runs, turn)

    def log(self, load: str, label: str, found: object) -> None:
        self._has_measured = True
        with self._log.open("a") as log:
            print(json.dumps({**(found if isinstance(found, dict) else {"value": found}), "load": load, "library": label}, default=vars), file=log)

    def target(self, build: Build, what: str, is_met: bool) -> None:
        """Only the first build has to meet targets."""
        if build is self.builds[0] and not is_met:
            self._missed.append(what)

    def finish(self) -> int:
        """Ends the report, and returns the exit status."""
        if not self._has_measured:
            raise Failure("no load matches the options")
        if self._values:
            report.print_figures(list(self.sides), self._values)
        print("", *(f"MISSED: {what}" for what in self._missed), f"{machine.description()}. {time.monotonic() - self._began:.0f} s in all", sep="\n")
        return int(bool(self._missed))
