"""The program that embedded.py runs on a sample: `create|write|read DIRECTORY`. The last two read its description from the input."""

import json
import os
import sqlite3
import sys

import dqlite_embed
from harness.waiting import TIMEOUT
from releases import samples
from releases.interfaces import http_get


def create(directory):
    node = dqlite_embed.Node(directory)
    databases = {}
    for name in samples.NAMES:
        db = node.connect(name)
        db.executescript(f"{samples.SCHEMA}; INSERT INTO t(i, f, s) VALUES(-7, 0.25, 'zwölf'); INSERT INTO kv VALUES('name', '{name}')")
        databases[name] = {sql: db.execute(sql).fetchall() for sql in samples.QUERIES}
    wanted = [{"name": name, "stale": stale} for name in samples.NAMES for stale in (None, 0.5)]
    stubs = {os.path.relpath(node.database(**stub), directory): stub for stub in wanted}
    print(json.dumps({"address": "@embedded", "stubs": stubs, "databases": databases}), flush=True)


def check_founds_no_cluster(directory):
    try:
        dqlite_embed.Node(directory, timeout=3)
    except dqlite_embed.Error:
        return
    sys.exit("an empty cluster was created")


def check_rows(node, directory, stubs, databases):
    assert stubs
    for file, stub in stubs.items():
        for db in (sqlite3.connect(os.path.join(directory, file)), node.connect(**stub)):
            samples.compare(file, lambda sql, db=db: db.execute(sql).fetchall(), databases[stub["name"]])


def check(step, directory, info):
    if info["kind"] == "embedded-waiting":
        return check_founds_no_cluster(directory)
    # An unpacked member is a copy, whose first start names its address again.
    options = {"address": info["address"]} if "is_copy" in info and step == "write" else {}
    node = dqlite_embed.Node(directory, timeout=TIMEOUT, **options)
    if "cut_off" in info:
        return check_rows(node, directory, {file: stub for file, stub in info["stubs"].items() if stub["stale"] == "forever"}, info["databases"])
    node.wait_until_ready(TIMEOUT)
    check_rows(node, directory, info["stubs"], info["databases"])
    assert [member.address for member in node.members()] == [info["address"]]
    if "metrics" in info:
        assert "dqlite_page_cache_bytes{" in http_get(info["metrics"], "/metrics"), "the option memory was not kept"
    db = node.connect(samples.NEW_DATABASE)
    if step == "write":
        db.execute("CREATE TABLE t AS SELECT 42")
    assert db.execute("SELECT * FROM t").fetchall() == [(42,)], "the new row is lost"


if sys.argv[1] == "create":
    create(sys.argv[2])
else:
    check(*sys.argv[1:], json.load(sys.stdin))
# As after a kill.
os._exit(0)
