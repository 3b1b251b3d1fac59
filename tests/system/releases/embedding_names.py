"""Prints the names that embedding offers, as lines of the form `KIND NAME`. embedded.py runs it in an empty folder.

SQL functions, options and pragmas count if a call works. The names of the packages come from their exports and types.
"""

import inspect
import json
import re
import socket
import sqlite3
import subprocess
from pathlib import Path

import dqlite_embed
from harness import ROOT, free_address
from harness.waiting import TIMEOUT

PATH_OPTIONS = {"stale": [0.5, "5s", "forever"], "wait": ["10s"], "connect": ["15s", "forever"], "mode": ["ro", "rw"]}
START_OPTIONS = {"timeout": 60, "config": "empty.toml", "log_level": "warn", "log-level": "warn", "address": None}
STATUS_FIELDS = r"leader|cache|connects|begins|reads|commits|local transactions|position requests|\bage"
control = dqlite_embed._library._connect()


def offer(kind, *names):
    for name in names:
        print(kind, name)


def call(name, *values):
    values = [json.dumps(value) if isinstance(value, dict) else value for value in values]
    (result,) = control.execute(f"SELECT dqlite_{name}({','.join('?' * len(values))})", values).fetchone()
    offer("sql-function", f"dqlite_{name}/{len(values)} {type(result).__name__}")
    return result


def call_async(name, *values):
    result = call("await", call("async", name, *values), TIMEOUT)
    if result is not None:
        offer("sql-async", name)
    return result


def refusal(cause, name, *values):
    try:
        call(name, *values)
    except sqlite3.Error as error:
        offer(f"error-kind {cause}", str(error).partition(":")[0])


def reports(node):
    call("attached", node)
    for name in ("health", "members", "leader"):
        answer = json.loads(call(name, node))
        fields = answer[0] if name == "members" else answer
        offer(f"sql-key {name}", *(f"{key} {type(value).__name__}" for key, value in fields.items()))
        call_async(name, node)
    offer("member-without-address", f"{answer['address']} {answer['role']}")


def paths(node):
    db = sqlite3.connect(call("database", node, "app"))
    db.execute("CREATE TABLE t AS SELECT 42")
    for name, values in PATH_OPTIONS.items():
        for value in values:
            if sqlite3.connect(call("database", node, "app", {name: value})).execute("SELECT * FROM t").fetchall() == [(42,)]:
                offer("path-option", f"{name}={value}")
    offer("pragma", *(name for name in ("dqlite_last_code", "dqlite_status", "dqlite_wait('0 0')") if db.execute(f"PRAGMA {name}").fetchall()))
    offer("status-field", *re.findall(STATUS_FIELDS, db.execute("PRAGMA dqlite_status").fetchone()[0]))
    refusal("reserved-name", "database", node, "x-wal")


def starts():
    Path("empty.toml").touch()
    for name, value in START_OPTIONS.items():
        call("stop", call("start", "sql", {name: value}))
        offer("start-option", f"{name}={json.dumps(value)}")
    node = call_async("start", "sql")
    call_async("ready", node, TIMEOUT)
    call_async("stop", node)
    refusal("after-stop", "health", node)
    refusal("no-argument", "health")
    refusal("unknown-option", "start", "unknown", {"no-such-option": 1})
    refusal("foreign-files", "start", ".")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refusal("port-in-use", "start", "taken", {"address": f"127.0.0.1:{taken.getsockname()[1]}"})
    peers = [free_address() for _ in range(3)]
    alone = {"address": peers[0], "peers": peers}
    refusal("no-peers", "start", "alone", alone | {"timeout": 0.5})
    waiting = call("async", "start", "alone", alone)
    call("cancel", waiting)
    refusal("after-cancel", "await", waiting, TIMEOUT)


def sql_functions():
    node = call("start", "sql")
    call("ready", node, TIMEOUT)
    reports(node)
    paths(node)
    starts()
    call("stop", node)


def attributes(thing):
    return {name: getattr(thing, name) for name in dir(thing) if not name.startswith("_")}


def parameters(function):
    for position, it in enumerate(inspect.signature(function).parameters.values()):
        yield {it.VAR_POSITIONAL: "*", it.VAR_KEYWORD: "**", it.KEYWORD_ONLY: it.name}.get(it.kind, f"{it.name} at {position}")


def python_package():
    offer("python dqlite_embed", *dqlite_embed.__all__)
    offer("python Error", *vars(dqlite_embed.Error("text")))
    offer("python-command", *(path.name for path in Path(dqlite_embed.__file__).parents[1].glob("*.data/scripts/*")))
    with dqlite_embed.Node("python") as node:
        node.wait_until_ready(TIMEOUT)
        offer("python Node", "__enter__", "__exit__", *attributes(node))
        for report in (node.health(), node.leader()):
            offer(f"python {type(report).__name__}", *(f"{name} {type(value).__name__}" for name, value in attributes(report).items()))
        for name, value in {"Node": dqlite_embed.Node, **attributes(node)}.items():
            if callable(value):
                offer(f"python-parameter {name}", *parameters(value))
            else:
                offer("python-property", name)


def node_package():
    package = ROOT / "bindings/node"
    manifest = json.loads((package / "package.json").read_bytes())
    offer("nodejs-command", *manifest["bin"])
    Path("node_modules").mkdir()
    Path("node_modules/dqlite-embed").symlink_to(package)
    for load in ("require", "import"):
        code = f"Promise.resolve({load}('dqlite-embed')).then(it => console.log(...Object.keys(it)))"
        offer(f"nodejs-{load}", *set(subprocess.check_output(["node", "-e", code], text=True).split()) - {"module.exports"})
    types = re.sub(r"/\*.*?\*/", "", (package / manifest["types"]).read_text(), flags=re.S)
    for name, body in re.findall(r"^export \w+ (\w+)(.*?)(?=^export|\Z)", types, re.M | re.S):
        offer("nodejs-type", name)
        offer(f"nodejs-type {name}", *re.findall(r"^  (?:readonly )?(\w+)", body, re.M), *re.findall(r'"[a-z-]+"', body))


sql_functions()
python_package()
node_package()
