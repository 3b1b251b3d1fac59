"""Lists what an installation offers to programs, as lines of the form `KIND NAME`.

Symbols come from nm; subcommands, flags and their values from --help; keys, routes and metrics from a running node.
Variables and routes cannot be listed from outside. Their candidates come from the sources, and each one is tried.
"""

from __future__ import annotations

import json
import re
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from harness import ROOT, Failure, Installation, Node, free_address, retry, until
from harness.membership import advance_to_role
from harness.waiting import TIMEOUT

FILES = ("bin/*", "include/*.h", "lib/*.so", "lib/*.so.0", "lib/*.a", "lib/pkgconfig/*.pc")
NODE_FILES = ("lib/systemd/system/*", "lib/*.d/*.conf", "share/dqlite-node/*/*")
LIBRARIES = ("libdqlite.so.0", "libcowsql.so.0", "libdqlitevfs.so", "libdqliteembed.so", "libdqlite.a", "libcowsql.a")
SHELLS = ("bash", "elvish", "fish", "powershell", "zsh")
# Labels with a fixed set of values, which queries name.
ENUMERATED_LABELS = ("use", "outcome", "direction", "from", "role", "check", "problem")
# During its first copy an archiver reports only the first of these.
ARCHIVER_KEYS = {f"status-key members[].report.archive_{name}" for name in ("writer", "commit", "complete")}


def offered(installation: Installation, scratch: Path, known: set[str]) -> set[str]:
    """All interfaces of the installation. The variables and routes among the lines `known` are candidates too."""

    def candidates(kind: str, pattern: str) -> set[str]:
        sources = (path for tree in ("src", "crates/*/src") for path in ROOT.glob(f"{tree}/**/*.rs"))
        names = {name for path in sources for name in re.findall(pattern, path.read_text(encoding="utf-8"))}
        return names | {line.split()[1] for line in known if line.startswith(f"{kind} ")}

    def awaited(*kinds: str) -> set[str]:
        return {line for line in known - found if line.split()[0] in kinds}

    variables = candidates("variable", r'"((?:LIBDQLITE|LIBCOWSQL|DQLITE)_(?!TEST_)[A-Z_]+)"')
    found = {*_files(installation), *_commands(installation, scratch), *_variables(installation, scratch, variables)}
    found |= set(_node_files(installation, scratch / "node-files"))
    found |= _follower_status(installation, scratch)
    address, metrics = free_address(), free_address()
    options = ["--new-cluster", "--address", address, "--metrics", metrics, "--memory", "16", "--pages", "write", "--archive", str(scratch / "store")]
    with installation.serve(scratch / "interfaces", address, *options) as node:
        node.wait_for_leader()
        client = node.open("x")
        client.execute("CREATE TABLE t(a)")
        retry("the archive", lambda: installation.program.attempt("export", "--from", scratch / "store", "x", scratch / "exported.db"))
        found.update(_keys("history", json.loads(installation.program.run("history", "--json", scratch / "store").stdout)))
        # Before the requests, one of which replaces the archiver's report.
        found |= _collect(lambda: _status(installation, node), ARCHIVER_KEYS)
        if not ARCHIVER_KEYS <= found:
            raise Failure(f"the archiver does not report {ARCHIVER_KEYS - found}")
        # The requests of a front end add keys and metrics.
        found |= {*_requests(node), *_shell(installation, address), *_waits(installation, node), *_stubs(installation, scratch, address)}
        # The second archive, which one of them reports, is forgotten with the archiver's next report.
        keys = awaited("verify-key", "top-key", "status-key")
        found |= _collect(lambda: [*_reports(installation, node), *_requests(node), *_status(installation, node)], keys)
        # Some metrics appear only after a failure, or with a second member.
        with suppress(Failure):
            client.query("SELECT no_such_column")
        routes, absent = candidates("route", r'\bb"(/[a-z]*)"'), free_address()

        def scrape() -> Iterator[str]:
            # Role management may demote it at any time.
            until("a stand-by", lambda: advance_to_role(node, 2, absent, "stand-by"))
            return _routes(metrics, routes)

        found |= _collect(scrape, awaited("route", "metric", "metric-label"))
    for directory in ("interfaces", "no-node"):
        found.update(_keys("check", json.loads(installation.program.run("check", "--json", scratch / directory).stdout)))
    return found


def _collect(observe: Callable[[], Iterable[str]], awaited: set[str]) -> set[str]:
    """Some lines appear late or only for a while, so this observes until it has seen all that are `awaited`, or the time is up."""
    deadline, seen = time.monotonic() + TIMEOUT, set(observe())
    while not awaited <= seen and time.monotonic() < deadline:
        time.sleep(0.1)
        seen.update(observe())
    return seen


def http_get(address: str, route: str) -> str | None:
    """The body of the response, or None unless its status is 200."""
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", route)
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else None


def _lines(kind: str, names: Iterable[str]) -> list[str]:
    return [f"{kind} {name}" for name in names]


def _files(installation: Installation) -> Iterator[str]:
    prefix = installation.prefix
    yield from _lines("file", (str(path.relative_to(prefix)) for pattern in FILES for path in prefix.glob(pattern)))
    for library in LIBRARIES:
        path, shared = prefix / "lib" / library, not library.endswith(".a")
        symbols = installation.run("nm", "-D" if shared else "-g", "--defined-only", path)
        yield from _lines(f"symbol {library}", re.findall(r"^[0-9a-f]+ [A-Z] ([a-z]\w+)", symbols, re.MULTILINE))
        if shared:
            yield from _lines(f"soname {library}", re.findall(r"\(SONAME\).*\[(.*)\]", installation.run("readelf", "-d", path)))
    for header in prefix.glob("include/*.h"):
        code = re.sub(r"/\*.*?\*/", "", header.read_text(encoding="utf-8"), flags=re.DOTALL)
        names = re.findall(r"\b(?:DQLITE|COWSQL)_[A-Z0-9_]+", code)
        yield from _lines(f"constant {header.name}", (name for name in names if not name.endswith("_H")))


def _node_files(installation: Installation, prefix: Path) -> Iterator[str]:
    """What is installed beside `dqlite-node`."""
    places = [f"DIST={installation.node_program.parent}", f"PREFIX={prefix}", "DESTDIR="]
    installation.run("make", "-C", ROOT, "install-node", "CARGO=/nonexistent", *places)
    yield from _lines("file", (str(path.relative_to(prefix)) for pattern in NODE_FILES for path in prefix.glob(pattern)))
    yield from _lines("alert", re.findall(r"- alert: (\w+)", (prefix / "share/dqlite-node/prometheus/alerts.yml").read_text()))


def _status(installation: Installation, node: Node) -> Iterator[str]:
    return _keys("status", json.loads(installation.program.run("status", "--servers", node.address, "--json").stdout))


def _follower_status(installation: Installation, scratch: Path) -> set[str]:
    """A follower always reports `may_lack_voter`. A lone leader does so only until its first check of the roles."""
    first, second = free_address(), free_address()
    with installation.serve(scratch / "leader", first, "--new-cluster", "--address", first) as leader:
        leader.wait_for_leader()
        with installation.serve(scratch / "follower", second, "--join", first, "--address", second):
            keys = {"status-key members[].report.may_lack_voter"}
            return keys & _collect(lambda: _status(installation, leader), keys)


def _reports(installation: Installation, node: Node) -> Iterator[str]:
    """The output of `verify`, and of `top` during a transaction, which is then cancelled."""
    program, servers = installation.program, ("--servers", node.address)
    yield from _keys("verify", json.loads(program.run("verify", *servers, "--json").stdout))
    writer = node.open("x")
    writer.execute("BEGIN IMMEDIATE")
    top = json.loads(program.require("top", *servers, "--json"))
    yield from _keys("top", top)
    holder = next(connection["id"] for connection in top["connections"] if connection["holds_lock"])
    if program.run("cancel", *servers, str(holder)).returncode == 0:
        yield "request 77 cancel"
    writer.close()


def _commands(installation: Installation, scratch: Path) -> Iterator[str]:
    program = installation.node_program
    usage = installation.run(program, "--help")
    yield from _flags("(node)", usage)
    for command in re.findall(r"^  (\w+)", usage.partition("Commands:")[2].partition("Options:")[0], re.MULTILINE):
        yield f"subcommand {command}"
        if command != "help":
            yield from _flags(command, installation.run(program, command, "--help"))
    for shell in SHELLS:
        if "new-cluster" in installation.run(program, "completion", shell, check=False):
            yield f"flag-value completion SHELL {shell}"
    for flag in ("-h", "--help"):
        if "dqlite://" in installation.run(installation.prefix / "bin/dqlite-run", flag, check=False):
            yield f"flag dqlite-run {flag}"
    config = scratch / "unknown-key.toml"
    config.write_text("no-such-key = 1\n")
    for keys in re.findall(r"expected one of (.*), found", installation.run(program, "--config", config, check=False)):
        yield from _lines("config-key", keys.split(", "))


def _flags(command: str, usage: str) -> Iterator[str]:
    for block in re.split(r"\n(?= {2,6}-[-\w])", usage.partition("Options:")[2])[1:]:
        if head := re.match(r"\s*(?:(-\w), )?(--[\w-]+)", block):
            yield from _lines(f"flag {command}", filter(None, head.groups()))
            values = re.findall(r"^\s+- (\w+)", block, re.MULTILINE)
            for listed in re.findall(r"\[possible values: (.*?)\]", " ".join(block.split())):
                values += listed.split(", ")
            yield from _lines(f"flag-value {command} {head[2]}", values)


def _variables(installation: Installation, scratch: Path, candidates: set[str]) -> Iterator[str]:
    """A setting of the node counts if a wrong value is refused under its name.

    Any value is valid for logging and for the variables of the VFS. They count if their library contains the name.
    """
    vfs, library = ((installation.prefix / "lib" / name).read_bytes() for name in ("libdqlitevfs.so", "libdqlite.so.0"))
    address = free_address()
    for name in candidates:
        if name.startswith("DQLITE_") or name.endswith(("_TRACE", "_LOG_FORMAT")):
            binary = vfs if name.startswith("DQLITE_") else library
            # Strings are not terminated, and DQLITE_CA is a part of DQLITE_CACHE_KIB.
            in_longer_names = sum(binary.count(other.encode()) for other in candidates if name in other and name != other)
            if binary.count(name.encode()) > in_longer_names:
                yield f"variable {name}"
            continue
        try:
            with installation.library.start(scratch / "variables", address, environment={name: "no such value"}):
                pass
        except Failure as refusal:
            if re.search(rf"\b{name}\b", str(refusal)):
                yield f"variable {name}"


def _keys(command: str, value: object, path: str = "") -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _keys(command, item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            name = f"{path}.{key}".removeprefix(".")
            yield f"{command}-key {name}"
            yield from _keys(command, item, name)


def _stubs(installation: Installation, scratch: Path, address: str) -> Iterator[str]:
    """The error for an unknown option lists the options. One counts if it does not cause that error itself."""

    def read_with(option: str) -> str:
        stub = scratch / "stub.db"
        stub.write_text(f"dqlite://{address}/x?{option}=1\n")
        return installation.run_python(f"sqlite3.connect({str(stub)!r}).execute('SELECT * FROM t')", check=False)

    for options in re.findall(r"expected ((?:\w+, )*\w+ or \w+), found 'unknown=1'", read_with("unknown"))[:1]:
        yield from _lines("stub-option", (name for name in re.split(", | or ", options) if f"found '{name}=1'" not in read_with(name)))
    code = f"c = sqlite3.connect('dqlite://{address}/x'); c.execute('SELECT * FROM t'); print(*c.execute('PRAGMA dqlite_status'))"
    if address in installation.run_python(code):
        yield "pragma dqlite-run dqlite_status"
    if re.search(r"\(.+,\)", installation.run_python(code.replace("dqlite_status", "dqlite_last_code"))):
        yield "pragma dqlite-run dqlite_last_code"


def _shell(installation: Installation, address: str) -> Iterator[str]:
    text = installation.program.require("sql", "--servers", address, "x", ".help")
    yield from _lines("dot-command", re.findall(r"^\.[a-z]+", text, re.MULTILINE))
    yield from _lines("dot-option", re.findall(r"--[a-z][a-z-]+", text))


def _waits(installation: Installation, node: Node) -> Iterator[str]:
    """An unknown PRAGMA returns no row."""
    sql = "PRAGMA dqlite_wait('0 0')"
    if node.open("x").query(sql):
        yield "pragma node dqlite_wait"
    if "rows 1" in installation.run_python(f"print('rows', len(sqlite3.connect('dqlite://{node.address}/x').execute({sql!r}).fetchall()))"):
        yield "pragma dqlite-run dqlite_wait"


def _requests(node: Node) -> Iterator[str]:
    """The extensions of the client protocol."""
    begin_pages = struct.pack("<6Q", 0, 2**64 - 1, 2**64 - 1, 0, 0, 0)
    for request_type, name, body, response_type in (
        (64, "report", bytes(8), 64),
        (65, "dump_parts", bytes(8), 65),
        (66, "pages", begin_pages, 66),
        (67, "restrict", struct.pack("<QQ8s", 0, 1, b"x"), 67),
        (72, "expiry", struct.pack("<3Q", *[2**33] * 3), 8),
        (73, "follow", bytes(56), 73),
        (74, "archived", struct.pack("<11Q8s8s24s", *[int(time.time())] * 3, *[1] * 8, b"", b"second", b"0000000000000007/0"), 8),
        (75, "verify", bytes(8), 75),
        (76, "activity", bytes(8), 76),
    ):
        client = node.connect()
        if len(client.call_raw(1, b"extends?")[1]) < 16:
            return
        yield "request 1 client-extends?"
        if request_type <= 66:
            client.call("open", filename="x")
        if client.call_raw(request_type, body)[0] == response_type:
            yield f"request {request_type} {name}"


def _routes(address: str, candidates: set[str]) -> Iterator[str]:
    for route in candidates:
        page = http_get(address, route)
        if page is None:
            continue
        yield f"route {route}"
        types = dict(re.findall(r"^# TYPE (\S+) (\w+)", page, re.MULTILINE))
        yield from (f"metric {name} {kind}" for name, kind in types.items())
        for sample, labels in re.findall(r"^(\w+)\{(.*)\} ", page, re.MULTILINE):
            # The samples of a histogram end in _bucket, _sum and _count.
            name = sample if sample in types else sample.rpartition("_")[0]
            for label, value in re.findall(r'(\w+)="(.*?)"', labels):
                if label != "le":
                    yield f"metric-label {name} {label}"
                if label in ENUMERATED_LABELS:
                    yield f"metric-label {name} {label}={value}"
