"""Services of other projects that keep their data in SQLite, unchanged: leaders are killed while clients write to them.

PowerDNS is Debian's (tools/deps languages), Trac comes from PyPI into target/programs.
"""
import contextlib
import csv
import http.client
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import threading
import time
import urllib.parse

import pytest
from harness import Failure, Missing, free_address, require, until
from programs.support import prepare

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("three")]

KILLS = 3

# How many have to be acknowledged before a leader is killed, before it comes back, and after that.
WRITES = 20


class Load:
    """Clients that write one name after another, and one that looks for the last name acknowledged.

    `write` and `read` raise OSError where the application reports an error; `read` tells whether the name is there.
    """

    def __init__(self, write, read, writers):
        self.write, self.read, self.ended = write, read, threading.Event()
        self.acknowledged, self.refused, self.errors, self.broken, self.longest = [], set(), [], [], 0
        self.clients = [threading.Thread(target=self.run, args=(self.write_next, f"n{n}")) for n in range(writers)]
        self.clients.append(threading.Thread(target=self.run, args=(self.read_last, None)))

    def run(self, step, client):
        number = 0
        while not self.ended.is_set() and not self.broken:
            number, began = number + 1, time.monotonic()
            try:
                step(f"{client}-{number}")
            except (OSError, http.client.HTTPException) as error:
                self.errors.append(f"{step.__name__}: {type(error).__name__}: {error}")
            # Nobody would hear of it: this is a thread of its own.
            except Exception as error:
                self.broken.append(f"{type(error).__name__}: {error}")
            self.longest = max(self.longest, time.monotonic() - began)

    def write_next(self, name):
        self.refused.add(name)
        self.write(name)
        self.refused.remove(name)
        self.acknowledged.append(name)

    def read_last(self, _):
        if self.acknowledged:
            name = self.acknowledged[-1]
            if not self.read(name):
                raise Failure(f"{name} was acknowledged and is not there")
        else:
            time.sleep(0.01)

    def __enter__(self):
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        for client in self.clients:
            client.join()


def on_cluster(programs, *argv, text=None):
    ran = programs.run(programs.launcher, *argv, preloaded=False, text=text)
    if ran.returncode:
        raise Failure(f"{' '.join(argv)}: {(ran.stderr or ran.stdout).strip()[-1000:]}")
    return ran.stdout


@contextlib.contextmanager
def service(programs, address, *argv):
    """Runs a server through dqlite-run until the block ends."""
    log = os.path.join(programs.folder, f"{os.path.basename(argv[0])}.log")
    with open(log, "w") as out:
        server = subprocess.Popen([programs.launcher, *argv], cwd=programs.folder, env={**os.environ, "DQLITE_TRACE": "1"},
                                  stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    try:
        until(f"{argv[0]}, see {log}", lambda: listens(address))
        yield
        if server.poll() is not None:
            raise Failure(f"{argv[0]} has ended, see {log}")
    finally:
        server.terminate()
        server.wait()


def listens(address):
    host, _, port = address.partition(":")
    with socket.socket() as s:
        return s.connect_ex((host, int(port))) == 0


def lose_leaders(programs, write, read, writers):
    """Leaders are killed and come back, while clients go on."""
    def goes_on():
        enough = len(load.acknowledged) + WRITES
        until(f"{WRITES} writes", lambda: load.broken or len(load.acknowledged) >= enough)

    with Load(write, read, writers) as load:
        goes_on()
        for _ in range(KILLS):
            at = programs.cluster.leader()
            programs.cluster.kill(at)
            goes_on()
            programs.cluster.start(at)
            goes_on()
    if load.broken:
        raise Failure(f"a client failed: {load.broken}")
    return load


def verdict(programs, load, database, **found):
    """Compares what is there with what was acknowledged; what was refused may be there or not."""
    for where, names in found.items():
        names = [name for name in names if name not in load.refused]
        if sorted(names) != sorted(load.acknowledged):
            lost, more = set(load.acknowledged) - set(names), set(names) - set(load.acknowledged)
            raise Failure(f"{where}: {len(load.acknowledged)} writes acknowledged, {len(names)} found; lost: {sorted(lost)[:5]}, "
                        f"never made: {sorted(more)[:5]}")
    said = on_cluster(programs, "sqlite3", database, "PRAGMA integrity_check")
    if said != "ok\n":
        raise Failure(f"integrity: {said[:500]}")
    errors = "".join(f"; {error}" for error in load.errors[:5])
    if len(load.errors) > KILLS * len(load.clients):
        raise Failure(f"at most one error expected for each client and leader, found {len(load.errors)}{errors}")
    print(f"{KILLS} leaders killed, {len(load.acknowledged)} writes acknowledged and all there, longest wait {load.longest:.1f} s, "
          f"{len(load.errors)} errors{errors}")


def request(address, method, path, body=None, headers=None):
    """The status and the text of an answer."""
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request(method, path, body, headers or {})
        answer = connection.getresponse()
        return answer.status, answer.read().decode("utf-8-sig")
    finally:
        connection.close()


def test_powerdns(programs):
    """Records are made over its HTTP API, and asked for over DNS."""
    program, schema = shutil.which("pdns_server", path="/usr/sbin"), "/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql"
    if not program or not os.path.exists(schema):
        raise Missing("no pdns-server, or no pdns-backend-sqlite3")
    require("pdnsutil")
    folder, dns, api = programs.folder, free_address(), free_address()
    database = programs.stub("powerdns")
    with open(os.path.join(folder, "pdns.conf"), "w") as out:
        out.write(f"launch=gsqlite3\ngsqlite3-database={database}\nlocal-address={dns}\nsocket-dir={folder}\nsecurity-poll-suffix=\n"
                  # Each question reaches the database.
                  "cache-ttl=0\nquery-cache-ttl=0\nnegquery-cache-ttl=0\n"
                  f"api=yes\napi-key=key\nwebserver-address=127.0.0.1\nwebserver-port={api.partition(':')[2]}\n")
    on_cluster(programs, "sqlite3", database, text=open(schema).read())
    on_cluster(programs, "pdnsutil", f"--config-dir={folder}", "create-zone", "example.org", "ns.example.org")

    def write(name):
        records = [{"content": "192.0.2.1", "disabled": False}]
        change = {"name": f"{name}.example.org.", "type": "A", "ttl": 60, "changetype": "REPLACE", "records": records}
        status, said = request(api, "PATCH", "/api/v1/servers/localhost/zones/example.org.", json.dumps({"rrsets": [change]}), {"X-API-Key": "key"})
        if status != 204:
            raise OSError(f"{status} {said[:300]}")

    with service(programs, api, program, f"--config-dir={folder}"):
        # Two that write are refused by each other on a file, too: it reads before it writes.
        load = lose_leaders(programs, write, lambda name: resolves(dns, name), 1)
        answered = [name for name in load.acknowledged if resolves(dns, name)]
    stored = on_cluster(programs, "sqlite3", database, "SELECT replace(name, '.example.org', '') FROM records WHERE type = 'A'")
    verdict(programs, load, database, dns=answered, sqlite3=stored.split())


def resolves(address, name):
    """Whether the server has an address for NAME.example.org."""
    host, _, port = address.partition(":")
    labels = b"".join(bytes([len(label)]) + label.encode() for label in (name, "example", "org"))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as s:
        s.settimeout(30)
        s.sendto(struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + b"\0" + struct.pack(">2H", 1, 1), (host, int(port)))
        _, flags, _, answers, _, _ = struct.unpack(">6H", s.recv(1024)[:12])
    if flags & 15 == 2:
        raise OSError(f"SERVFAIL for {name}")
    return answers == 1


def reason(page):
    """What Python raised, from Trac's page for errors."""
    found = re.search(r"\w+Error: [^<\n]+", page)
    return found[0] if found else page[:300]


def test_trac(programs, python_with):
    """Tickets are filled in as browsers do."""
    # Later ones have no pkg_resources, which it imports.
    python = python_with("Trac==1.6", "setuptools<82")
    admin, tracd = (os.path.join(os.path.dirname(python), name) for name in ("trac-admin", "tracd"))
    project = os.path.join(programs.folder, "project")
    prepare(admin, project, "initenv", "Project", "sqlite:db/trac.db")
    prepare(admin, project, "permission", "add", "anonymous", "TICKET_ADMIN")
    database = os.path.join(project, "db", "trac.db")
    os.rename(database, os.path.join(project, "old.db"))
    shutil.copy(programs.stub("trac"), database)
    on_cluster(programs, "sqlite3", database, f".restore {project}/old.db")
    address = free_address()

    def write(name):
        form = urllib.parse.urlencode({"__FORM_TOKEN": "token", "field_summary": name, "field_reporter": "client", "submit": "Create"})
        status, said = request(address, "POST", "/newticket", form,
                                 {"Cookie": "trac_form_token=token", "Content-Type": "application/x-www-form-urlencoded"})
        if status != 303:
            raise OSError(f"{status} {reason(said)}")

    def tickets(search=""):
        status, said = request(address, "GET", f"/query?format=csv&max=0&col=id&col=summary{search}")
        if status != 200:
            raise OSError(f"{status} {reason(said)}")
        return [row["Summary"] for row in csv.DictReader(said.splitlines())]

    with service(programs, address, tracd, "--single-env", "--hostname=127.0.0.1", f"--port={address.partition(':')[2]}", project):
        load = lose_leaders(programs, write, lambda name: name in tickets(f"&summary={name}"), 4)
        listed = tickets()
    stored = on_cluster(programs, "sqlite3", database, "SELECT summary FROM ticket")
    verdict(programs, load, database, trac=listed, sqlite3=stored.split())
