"""Samples of archives, whose kind is `archive`.

The tar file has the archive `store`, the data directory `node` that wrote its last moment, and the secret keys in `identity`
if it is encrypted. The description has these keys:

    recipient  the public key for new objects, or null
    history    the output of `dqlite-node history`
    moments    each with a `position`, its `databases`, and optionally a `time` at which it was the newest
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

from harness import Failure, Installation, NodeProgram, retry, until
from releases import samples
from releases.samples import ADDRESS, NAMES, NEW_DATABASE, Made, Queries, Sample

# A key for tests, which protects nothing.
RECIPIENT = "age1hm5f6jw4vunmv350089nr0cuw8uaf9kdafnphsmltl57lnv2ffnsk5ju2r"
IDENTITY = "AGE-SECRET-KEY-1525CRAFYJDC270K7V0L0TAM8R9LRNKRT0LDPQQD84G7E4M3GZAWQ0GQGZE\n"

# The moments of a sample must not expire, however old they are. A node keeps the path, so it must not name this run's folder.
NODE_OPTIONS = ("--archive", "/proc/self/cwd/store", "--archive-interval", "100ms", "--archive-keep-for", "2000w")


class Archive:
    """The archive `store` in a folder, where `program` runs."""

    def __init__(self, installation: Installation, folder: Path, recipient: str | None) -> None:
        self.program: NodeProgram = samples.program_in(installation, folder)
        self.key = ["--identity", "identity"] if recipient else []
        self.node_options = [*NODE_OPTIONS, *(["--archive-recipient", recipient] if recipient else [])]
        self._exported = folder.with_name(f"{folder.name}-exported.db")

    def exports(self, database: str, *options: str) -> bool:
        return self.program.run("export", "--from", "store", *options, database, self._exported).returncode == 0

    def compare(self, database: str, queries: Queries, *moment: str) -> None:
        self.program.require("export", "--from", "store", *self.key, *moment, database, self._exported)
        samples.compare_file(" ".join([database, *moment]), self._exported, queries)

    def wait_for(self, database: str, *timeline: str) -> tuple[str, str]:
        """The time and position of the newest moment, once that has the database. The clock may be behind the sample's."""

        def attempt() -> tuple[str, str] | bool:
            bounds = _bounds(self.program.attempt("history", *timeline, "store"))
            return bool(bounds) and self.exports(database, *self.key, "--position", bounds[-1][1]) and bounds[-1]

        return until(f"{database} in the archive", attempt)


class ArchiveSample(Sample):
    LOSABLE = "store/*/log/*/00[1-9]"

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        """The archive verifies and has the rows of each moment. It restores, and its node continues it."""
        archive = Archive(self._installation, directory, self._info["recipient"])
        program, address, last = archive.program, self._info["address"], self._info["moments"][-1]
        if _bounds(program.require("history", "--verify", *archive.key, "store")) != _bounds(self._info["history"]):
            raise Failure("history lists other moments")
        if archive.key and archive.exports("app", "--position", last["position"]):
            raise Failure("it opens without its key")
        self._check_moments(archive)

        program.require("restore", "--new", "restored", "--address", address, "--from", "store", *archive.key)
        with program.serve(directory / "restored", address) as node:
            node.wait_for_leader()
            for database, queries in last["databases"].items():
                samples.compare(f"restored {database}", node.open(database).query, queries)

        # From release 12 on, a directory knows the machine on which it was recorded.
        if "# Its machine:" in (directory / "node/dqlite-node.toml").read_text():
            program.require("confirm", "--moved", "node")
        with program.serve(directory / "node", address, *archive.node_options, environment=environment) as node:
            node.wait_for_leader()
            node.open(NEW_DATABASE).execute("CREATE TABLE t AS SELECT 42")
            _, position = archive.wait_for(NEW_DATABASE, "--timeline", last["position"].split("-")[0])
            node.stop()
        program.require("history", "--verify", *archive.key, "store")
        for database, queries in {**last["databases"], NEW_DATABASE: {"SELECT * FROM t": [[42]]}}.items():
            archive.compare(database, queries, "--position", position)
        archive.compare("app", last["databases"]["app"], "--position", last["position"])

    def _check_moments(self, archive: Archive) -> None:
        names = {name for moment in self._info["moments"] for name in moment["databases"]}
        for moment in self._info["moments"]:
            for name in sorted(names):
                if name in moment["databases"]:
                    archive.compare(name, moment["databases"][name], "--position", moment["position"])
                elif archive.exports(name, *archive.key, "--position", moment["position"]):
                    raise Failure(f"{name} exists at {moment['position']}")
            if "time" in moment:
                archive.compare("app", moment["databases"]["app"], "--at", moment["time"])


class MarksSample(Sample):
    """The kind `archive-marks`: a clock was set back after `moment`, a confirmed timeline has `databases`, and that of `node` is unconfirmed."""

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        archive, address, moment = Archive(self._installation, directory, None), self._info["address"], self._info["moment"]
        program = archive.program
        program.require("history", "--verify", "store")
        _, refusal = program.outcome("export", "--from", "store", "--at", moment["time"], "app", "uncertain.db")
        if not (position := re.search(r"a clock was wrong.*--position (\S+)", refusal)):
            raise Failure(f"the mark of the clock was not read: {refusal}")
        archive.compare("app", moment["databases"]["app"], "--position", position[1])
        shutil.copytree(directory / "store", directory / "copy")
        with program.serve(directory / "new", address, "--new-cluster", "--address", address, "--archive", "copy", "--restore-if-empty") as node:
            retry("the restored cluster", lambda: program.attempt("sql", "--servers", address, "app", "SELECT 1"))
            samples.compare("--restore-if-empty", node.open("app").query, self._info["databases"]["app"])
        with program.serve(directory / "node", address, *NODE_OPTIONS, environment=environment):
            until("the request to confirm", lambda: "confirm" in program.run("status", "--servers", address).stdout)


class ClaimsSample(Sample):
    """The kind `archive-claims`: of its `timelines`, that of the node `owner` owns the archive, and that of `rival` does not."""

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        archive, address, timelines = Archive(self._installation, directory, None), self._info["address"], self._info["timelines"]
        program, owner = archive.program, self._info["owner"]
        if json.loads(program.require("history", "--verify", "--json", "store"))["owner"] != owner:
            raise Failure("the archive has another owner")
        for timeline, databases in timelines.items():
            archive.compare("app", databases["app"], "--timeline", timeline)
        archive.compare("app", timelines[owner]["app"])
        with program.serve(directory / "owner", address, environment=environment) as node:
            node.wait_for_leader()
            node.open(NEW_DATABASE).execute("CREATE TABLE t(a)")
            until("the owner's new commit", lambda: archive.exports(NEW_DATABASE))
            program.wait_until_healthy([address])
            node.stop()
        with program.serve(directory / "rival", address, environment=environment) as node:
            until("the request to confirm", lambda: "confirm" in program.run("status", "--servers", address).stdout)
            node.stop()
        archive.compare("app", timelines[owner]["app"])


def _bounds(history: str) -> list[tuple[str, str]]:
    """The times and positions at which the spans of an archive begin and end."""
    return re.findall(r"(?:from|to) +(\S+) \(position (\S+)\)", history)


def make(installation: Installation, scratch: Path) -> Iterator[Made]:
    for name, recipient in (("archive", None), ("archive-encrypted", RECIPIENT)):
        folder = scratch / name
        folder.mkdir()
        if recipient:
            (folder / "identity").write_text(IDENTITY)
        archive, moments = Archive(installation, folder, recipient), []
        # Rows from before the archive, for its base.
        with archive.program.serve(folder / "node", ADDRESS, "--new-cluster", "--address", ADDRESS, log_name=folder) as node:
            samples.fill(node, NAMES, 4)
            node.stop()
        with archive.program.serve(folder / "node", ADDRESS, *archive.node_options, log_name=folder) as node:
            node.wait_for_leader()
            for number, sql in enumerate(("UPDATE t SET i = i + 1", "ALTER TABLE kv ADD w DEFAULT 1", "DELETE FROM t WHERE k = 1")):
                node.open("app").execute(sql)
                # Once the archive has this database, it has all earlier commits.
                node.open(f"mark-{number}").execute("CREATE TABLE t(a)")
                time, position = archive.wait_for(f"mark-{number}")
                moments.append({"position": position, "time": time, "databases": samples.read(node, NAMES)})
            node.stop()
        info = {"recipient": recipient, "history": archive.program.require("history", "store"), "moments": moments}
        yield name, folder, {"kind": "archive", "about": "A base and later commits.", **info}
        # A copy archives nothing while its original is there.
        (folder / "node").rename(folder / "original")
