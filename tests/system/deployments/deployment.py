"""What a scenario has: a folder, the library and `dqlite-node`."""

from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess

from harness import Failure, NodeProgram


@dataclass
class Deployment:
    folder: Path
    dist: Path
    program: NodeProgram

    def sql(self, servers: str, text: str, database: str = "app") -> list[str]:
        """The lines of the result as CSV, without the header."""
        return self.program.require("sql", "--servers", servers, "--timeout", "1m", "--format", "csv", database, text).splitlines()[1:]


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise Failure(f"{what}: {wanted!r} expected, found {found!r}")


def expect_failure(done: CompletedProcess[str], reason: str) -> None:
    if done.returncode != 1 or reason not in done.stdout + done.stderr:
        raise Failure(f"exit status 1 and {reason!r} expected, found {done}")
