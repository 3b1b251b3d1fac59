"""The command line that the subcommands share."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from harness import ROOT

OUT = ROOT / "target/bench"
BUILDS = """A BUILD is a folder such as dist, an installed prefix, the path of a dqlite-node, sid, trixie or bookworm for that Debian release's
C library, or `last` or a commit for an earlier release, which is built once. The builds take turns, and ratios are relative to the last.
The report is in Markdown, and each measurement also goes to target/bench as a line of JSON.
DQLITE_BENCH_PROGRAMS names a folder with load, relay, steps and writers, which cargo builds otherwise."""


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if kind(text) <= 0:
            raise argparse.ArgumentTypeError(f"a positive number expected, found {text}")
        return kind(text)

    return number


def round_trips(text: str) -> list[float]:
    rtts = list(dict.fromkeys(map(float, text.split(","))))
    if not all(0 <= rtt <= 1000 for rtt in rtts):
        raise argparse.ArgumentTypeError(f"round trips of 0 to 1000 ms expected, found {text}")
    return rtts


class Parser(argparse.ArgumentParser):
    def __init__(self, name: str, description: str | None) -> None:
        super().__init__(f"benches/run {name}", description=description, epilog=BUILDS, formatter_class=argparse.RawDescriptionHelpFormatter)
        self.set_defaults(only="", write=False)

    def shared(
        self, *, runs: int, seconds: float | None, builds: str = "dist", runtime: str | None = None, c_lacks: str = "", data: Path | None = None
    ) -> None:
        """The options of all subcommands, with this one's defaults.

        `runtime` is the Debian release whose libc and SQLite our builds use. `c_lacks` says why the
        C library cannot take part. `data` is the default of --dir.
        """
        self.set_defaults(default_builds=builds.split(), runtime=runtime, c_lacks=c_lacks)
        self.add_argument("builds", nargs="*", metavar="BUILD", help=f"default: {builds}" + (f"; not C, which has no {c_lacks}" if c_lacks else ""))
        self.add_argument("--against", action="append", default=[], metavar="BUILD", help="one more build")
        self.add_argument("--runs", type=positive(int), default=runs, help=f"turns of each side (default: {runs})")
        if seconds:
            self.add_argument("--seconds", type=positive(float), default=seconds, help=f"the length of a measurement (default: {seconds:g})")
        self.add_argument("--dir", type=Path, default=data, help=f"where the nodes keep their data (default: {data or '$TMPDIR'})")
        self.add_argument("--node-program", type=Path, metavar="FILE", help="another dqlite-node for the first build")
        self.add_argument("--load", type=Path, metavar="FILE", help="the program of benches/load, if it is built")

    def number(self, name: str, default: int, text: str) -> None:
        self.add_argument(name, type=int, default=default, metavar="N", help=f"{text} (default: {default:,})")

    def flag(self, name: str, text: str) -> None:
        self.add_argument(name, action="store_true", help=text)

    def rtt(self, default: str | None) -> None:
        self.add_argument("--rtt", type=round_trips, default=default, metavar="MS,MS", help=f"round trips, which a relay adds (default: {default})")

    def only(self, is_regexp: bool = False) -> None:
        """Either way, `options.only` becomes a regular expression."""

        def words(text: str) -> str:
            return "|".join(re.escape(word.removesuffix("$")) + "$" * word.endswith("$") for word in text.split(","))

        as_words: dict[str, Any] = {"type": words, "metavar": "WORD,WORD", "help": "loads whose name contains one of these; $ is its end"}
        self.add_argument("--only", default="", **({"metavar": "REGEXP", "help": "loads whose name matches"} if is_regexp else as_words))
