#!/usr/bin/env python3
"""Keeps a SQLite file in step with a database of a cluster. It may be killed at any time.

usage: mirror.py FILE ARGUMENT...      The arguments are those of `dqlite-node changes`, for example:
       mirror.py copy.db --servers 127.0.0.1:9001 --state state app

Each commit is applied in one transaction together with its position, so none is lost or applied twice. The copy has the
tables' columns and keys. It has no types, constraints or triggers: the cluster has applied those already. The
table names mirror_position and mirror_new are taken.
"""

from __future__ import annotations

import json
import sqlite3
import subprocess
import sys
from collections.abc import Iterable
from typing import Any

POSITION_LOST = 3

Json = dict[str, Any]


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def bind(value: Any) -> tuple[str, Any]:
    """The placeholder and the parameter for a value of the feed."""
    if not isinstance(value, dict):
        return "?", value
    if "integer" in value:
        return "?", int(value["integer"])
    if "real" in value:
        return "?", float(value["real"])
    return ("?", bytes.fromhex(value["blob"])) if "blob" in value else ("CAST(? AS TEXT)", bytes.fromhex(value["text"]))


def rowid_name(columns: Iterable[str]) -> str:
    """A name of the rowid that no column hides."""
    return min({"_rowid_", "oid", "rowid"} - {name.lower() for name in columns})


def apply_row(db: sqlite3.Connection, event: Json) -> None:
    table = quote(event["table"])
    rowid = {rowid_name(event.get("new") or event["old"]): event["rowid"]} if "rowid" in event else {}
    if "old" in event:
        key = rowid or {name: event["old"][name] for (name,) in db.execute("SELECT name FROM pragma_table_info(?) WHERE pk", [event["table"]])}
        marks, values = zip(*map(bind, key.values()))
        db.execute(f"DELETE FROM {table} WHERE ({', '.join(map(quote, key))}) = ({', '.join(marks)})", values)
    if "new" in event:
        row = {**rowid, **event["new"]}
        marks, values = zip(*map(bind, row.values()))
        db.execute(f"INSERT INTO {table}({', '.join(map(quote, row))}) VALUES({', '.join(marks)})", values)


def apply_schema(db: sqlite3.Connection, old: Json | None, new: Json | None) -> None:
    """Builds the new table beside the old one. Virtual tables have no columns in the feed, and no table here."""
    columns = new.get("columns") if new else None
    if new and columns:
        names = ", ".join(quote(column["name"]) for column in columns)
        key = f", PRIMARY KEY({', '.join(map(quote, new['key']))})" if new["key"] else ""
        db.execute(f"CREATE TABLE mirror_new({names}{key})")
        if old:
            sources = ", ".join(quote(column["from"]) if "from" in column else bind(column["default"])[0] for column in columns)
            defaults = [bind(column["default"])[1] for column in columns if "default" in column]
            before = [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", [old["name"]])]
            rowid = rowid_name(before + [column["name"] for column in columns])
            db.execute(f"INSERT INTO mirror_new({rowid}, {names}) SELECT {rowid}, {sources} FROM {quote(old['name'])}", defaults)
    if old:
        db.execute(f"DROP TABLE IF EXISTS {quote(old['name'])}")
    if new and columns:
        db.execute(f"ALTER TABLE mirror_new RENAME TO {quote(new['name'])}")


def follow(db: sqlite3.Connection, arguments: list[str], position: str | None) -> int:
    """Applies commits until the feed ends, and returns its exit status. Without a position the copy is rebuilt."""
    db.execute("BEGIN")
    if position is None:
        for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name != 'mirror_position'").fetchall():
            db.execute(f"DROP TABLE {quote(name)}")
    start = ["--after", position] if position else ["--initial"]
    with subprocess.Popen(["dqlite-node", "changes", *start, *arguments], stdout=subprocess.PIPE) as feed:
        for line in feed.stdout or []:
            if not line.endswith(b"\n"):
                break
            event = json.loads(line)
            if event["op"] == "commit":
                db.execute("REPLACE INTO mirror_position(rowid, position) VALUES(1, ?)", [event["position"]])
                db.execute("COMMIT")
                db.execute("BEGIN")
            elif event["op"] != "schema":
                apply_row(db, event)
            elif event["type"] == "table":
                apply_schema(db, event.get("old"), event.get("new"))
    # Events without their commit line come again.
    db.execute("ROLLBACK")
    return feed.returncode


def main() -> int:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    db = sqlite3.connect(sys.argv[1], isolation_level=None)
    db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; CREATE TABLE IF NOT EXISTS mirror_position(position)")
    (position,) = db.execute("SELECT max(position) FROM mirror_position").fetchone()
    while (status := follow(db, sys.argv[2:], position)) == POSITION_LOST:
        position = None
    return status


if __name__ == "__main__":
    sys.exit(main())
