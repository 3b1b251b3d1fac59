"""Samples of a change feed, whose kind is `feed`.

The tar file has the directory `state` of a feed that was killed, and the data directory `node` and the archive `store` with later
commits. output.jsonl has all events from --initial on, and summary.jsonl those of --summary after the first commit. The description
names the `database`, and the `position` at which the feed was killed. `states` may list several state directories.
"""

import json
import shutil
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Any

from harness import Failure, Installation, NodeProgram, Process, until
from releases import samples
from releases.archives import Archive
from releases.samples import ADDRESS, Made, Sample

Event = dict[str, Any]

BEFORE_KILL = ("UPDATE t SET s = 'new' WHERE k = 1", "CREATE TABLE v(a)", "INSERT INTO v VALUES(NULL), (2.0), (-9e999), (x'00ff'), ('ü')")
AFTER_KILL = ("ALTER TABLE kv ADD w DEFAULT 1", "DELETE FROM kv", "DROP TABLE v")


class FeedSample(Sample):
    LOSABLE = "state/replica/journal-*"

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        """The feed prints the recorded events from the archive, and when it resumes from its state directory."""
        program, database = samples.program_in(self._installation, directory), self._info["database"]
        events, summary = (_events((directory / f"{name}.jsonl").read_text(encoding="utf-8")) for name in ("output", "summary"))
        commits = _commits(events)
        first = next(iter(commits))

        def compare(source: str, found: list[Event], position: str) -> None:
            if not _has([event for event in found if event.get("position") != position], events[commits[position] + 1 :]):
                raise Failure(f"{source}: other events after {position}")

        from_archive = ["changes", "--from", "store", "--after", first, database]
        compare("the archive", _events(program.require(*from_archive)), first)
        if not _has(_events(program.require(*from_archive, "--summary")), summary):
            raise Failure("the summary differs")
        with program.serve(directory / "node", self._info["address"], environment=environment) as node:
            node.wait_for_leader()
            # Where it was killed, and back through its whole journal.
            for name, position in product(self._info.get("states", ["state"]), (self._info["position"], first)):
                state = shutil.copytree(directory / name, directory / f"{name}-{position}")
                with _follow(program, directory, node.address, "--state", str(state), "--after", position, database) as feed:
                    later = [commit for commit in commits if commits[commit] > commits[position]]
                    compare("the state directory", _wait_for_commits(feed, len(later), position), position)


class BufferSample(Sample):
    """The kind `feed-buffer`: the rows `inserted` after `position` are only in the buffer of `state`, not in the log of `node`."""

    LOSABLE = "state/replica/backlog/*"

    def check_opens(self, directory: Path, environment: Mapping[str, str]) -> None:
        program, database = samples.program_in(self._installation, directory), self._info["database"]
        later = [99, "later"]
        with program.serve(directory / "node", self._info["address"], environment=environment) as node:
            node.wait_for_leader()
            node.open(database).execute("INSERT INTO t VALUES(99, 'later')")
            with _follow(program, directory, node.address, "--state", "state", "--after", self._info["position"], database) as feed:

                def rows() -> list[list[object]]:
                    feed.require_running()
                    return [list(event["new"].values()) for event in _events(feed.output()) if event["op"] != "commit"]

                until("the new row in the feed", lambda: later in rows())
                if rows() != [*self._info["inserted"], later]:
                    raise Failure("the buffer has other rows")


def _follow(program: NodeProgram, folder: Path, address: str, *options: str) -> Process:
    log = folder.with_name(f"{folder.name}-changes.log")
    return Process([*program.command, "changes", "--servers", address, *options], program.environment, log, folder)


def _wait_for_commits(feed: Process, count: int, after: str = "") -> list[Event]:
    def has_all() -> bool:
        feed.require_running()
        return len(_commits(_events(feed.output())).keys() - {after}) >= count

    until(f"{count} commits of the feed", has_all)
    return _events(feed.output())


def _events(output: str) -> list[Event]:
    """Without messages and an unfinished last line."""
    return [json.loads(line) for line in output.split("\n")[:-1] if not line.startswith("dqlite-node: ")]


def _commits(events: list[Event]) -> dict[str, int]:
    """The index of each commit, by its position."""
    return {event["position"]: index for index, event in enumerate(events) if event["op"] == "commit"}


def _has(found: object, recorded: object) -> bool:
    """Equality, except that objects may have gained keys, and that a restarted node has forgotten the times of commits."""
    if isinstance(found, list) and isinstance(recorded, list):
        return len(found) == len(recorded) and all(map(_has, found, recorded, strict=True))
    if isinstance(found, dict) and isinstance(recorded, dict):
        return all(key in found and (key == "time" or _has(found[key], value)) for key, value in recorded.items())
    return type(found) is type(recorded) and found == recorded


def make(installation: Installation, scratch: Path) -> Iterator[Made]:
    folder = scratch / "feed"
    folder.mkdir()
    archive = Archive(installation, folder, None)
    program = archive.program
    with program.serve(folder / "node", ADDRESS, "--new-cluster", "--address", ADDRESS, *archive.node_options, log_name=folder) as node:
        samples.fill(node, ["app"], 4)
        archive.wait_for("app")
        client = node.open("app")
        with _follow(program, folder, ADDRESS, "--state", "state", "--initial", "app") as feed:
            events = _wait_for_commits(feed, 1)
            for count, sql in enumerate(BEFORE_KILL, 2):
                client.execute(sql)
                events = _wait_for_commits(feed, count)
        for sql in AFTER_KILL:
            client.execute(sql)
        node.open("mark").execute("CREATE TABLE t(a)")
        archive.wait_for("mark")
        node.stop()
    first, *_, position = _commits(events)
    later = _events(program.require("changes", "--from", "store", "--after", position, "app"))
    events += [event for event in later if event.get("position") != position]
    (folder / "output.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
    (folder / "summary.jsonl").write_text(program.require("changes", "--from", "store", "--after", first, "--summary", "app"))
    yield "feed", folder, {"kind": "feed", "about": "Killed before the last commits.", "database": "app", "position": position}
