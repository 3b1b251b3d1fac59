"""The steps of docs/operating/hosts.md, on the members of one cluster."""

import json
import re
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

from harness import Failure, NodeProgram, Process, retry, until
from harness.waiting import Unavailable
from hosts.programs import Host


class Administrator:
    """Runs `dqlite-node` without addresses or certificates, beside the last member: in a cluster that is a follower."""

    def __init__(self, program: NodeProgram, members: Sequence[Host], folder: Path) -> None:
        self._program, self._members, self._folder = program, members, folder
        self._host, self._archive = members[-1], folder / "archive"
        self._data = f"--data={self._host.data}"
        self._names: list[str] = []

    def follow_manual(self) -> None:
        first, *others = self._members
        if others:
            for member in self._members:
                member.join(first)
        else:
            first.start()
        self._check_cluster("before-archive")
        self._archive_and_watch()
        self._restore()
        self._check_cluster("after-restore")
        self._undo()
        self._recover()
        self._check_cluster("after-recovery")

    def _archive_and_watch(self) -> None:
        with (
            self._launch("archive", "--to", self._archive) as archiver,
            self._launch("changes", "--state", self._folder / "state", "--table", self._host.TABLE, self._host.DATABASE) as feed,
        ):
            export = ("export", "--from", self._archive, self._host.DATABASE, self._folder / "base.db")
            retry("a base in the archive", lambda: self._program.attempt(*export))
            feed.wait_for('"start":true')
            before = self._insertions_in_top()
            self._create("watched")
            feed.wait_for('"watched"')
            (event,) = (json.loads(line) for line in feed.output().splitlines() if '"watched"' in line)
            if (event["op"], event["table"]) != ("insert", self._host.TABLE):
                raise Failure(f"an insertion expected in the feed, found {event}")
            until("the insertion in top", lambda: self._insertions_in_top() > before)
            self._verify("--from", self._archive)
            archiver.stop()

    def _insertions_in_top(self) -> int:
        shown = self._program.require("top", self._data, "--json")
        if any(name in shown for name in self._names):
            raise Failure(f"top shows a value: {shown}")
        return sum(entry["calls"] for entry in json.loads(shown)["statements"] if re.match(rf"INSERT .*INTO {self._host.TABLE}\b", entry["sql"]))

    def _restore(self) -> None:
        for member in self._members:
            member.lose_data()
        first = self._members[0]
        address, own_id = first.identity()
        self._program.require("restore", "--new", first.data, "--address", address, *own_id, "--from", self._archive)
        self._start_from(first)

    def _undo(self) -> None:
        copy = self._folder / "copy.db"
        self._program.require("backup", self._data, self._host.DATABASE, copy)
        self._host.create("mistake")
        self._program.require("load", self._data, "--replace", self._host.DATABASE, copy)
        if self._host.has("mistake"):
            raise Failure("the load has not undone the mistake")

    def _recover(self) -> None:
        """The survivor is the last member. In a cluster of LXD or Incus it has no info.yaml."""
        self._verify()
        self._host.kill()
        for member in self._members[:-1]:
            member.lose_data()
        self._program.require("recover", self._host.data, *self._host.identity()[1])
        self._start_from(self._host)

    def _start_from(self, first: Host) -> None:
        others = [member for member in self._members if member is not first]
        for member in others:
            if member.founds_cluster_if_empty():
                shutil.copytree(first.data, member.data)
        first.start()
        for member in others:
            member.rejoin(first)

    def _check_cluster(self, name: str) -> None:
        """All members are voters, the cluster takes a write, and the host's client finds every name on each member."""

        def all_vote() -> None:
            done = self._program.run("status", self._data, "--json")
            if done.returncode or [member["role"] for member in json.loads(done.stdout)["members"]] != ["voter"] * len(self._members):
                time.sleep(0.5)
                raise Unavailable(done.stdout + done.stderr)

        retry(f"a healthy cluster ({name})", all_vote)
        self._create(name)
        for member in self._members:
            if missing := [name for name in self._names if not member.has(name)]:
                raise Failure(f"{member.name} lacks {missing}")

    def _verify(self, *options: str | Path) -> None:
        report = json.loads(self._program.require("verify", self._data, "--json", *options))
        if report["result"] != "verified" or report["unchecked"]:
            raise Failure(f"verify: {report}")

    def _create(self, name: str) -> None:
        self._host.create(name)
        self._names.append(name)

    def _launch(self, command: str, *words: str | Path) -> Process:
        return Process([*self._program.command, command, self._data, *words], self._program.environment, self._folder / f"{command}.log")
