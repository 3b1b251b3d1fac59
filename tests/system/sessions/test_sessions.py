"""Random sessions of clients: the same bytes go to a node of ours and to one of the C library, whose answers must be the same bytes.

Each session has a few connections and a database of its own. Where answers differ for a reason that differences.py knows it goes on, or ends
if the databases may differ from then on. With another difference the session is shortened and printed.
"""

import collections
import itertools
import re
import socket
import time
from contextlib import suppress

import pytest
from harness import Failure, Library, retry, until
from harness.tools import wire_client
from sessions import differences, generator

SILENCE = 3.0
PATIENCE = 30.0  # with us, where C has answered: a busy machine must not look like a fault
RENEWED = 400  # sessions until the nodes are started anew, since their databases stay in memory
REPEATS = 20  # of a session that differs: chance may decide as little as the order of two rows
# Unlike a query, this begins no read in an open transaction.
FORGET_SCHEMA = wire_client.encode_request("exec_sql", db=0, sql="PRAGMA writable_schema = RESET")


class Side:
    """One of the two nodes; started again when it died."""

    def __init__(self, cluster, host, *options):
        # All ports have five digits, so that answers have the same length.
        self.cluster, self.node, self.hung = cluster, cluster.new(*options, host=host), False
        # Each founds a cluster of its own.
        self.node.id = 1

    def start(self):
        self.hung = False
        self.cluster.empty(self.node)
        self.cluster.start(self.node)
        retry("a leader", lambda: self.node.open("ready")).close()

    def connect(self):
        return wire_client.Conn(self.node.address, timeout=SILENCE)

    def answer(self, conn, data, patience=SILENCE):
        """All bytes of an answer, or `closed`, `silent` or `died`."""
        conn.sock.settimeout(patience)
        try:
            conn.send(data)
            whole = []
            while True:
                header, body = conn.recv_raw()
                whole.append(differences.without_padding(header, body))
                if header[4] != 7 or body[-8:] != b"\xee" * 8:
                    # Each run of a session has another database.
                    answer = re.sub(rb"session-\d{8}", generator.DATABASE.encode(), b"".join(whole))
                    return answer.replace(self.node.address.encode(), b"127.0.0.1:00000")
        except socket.timeout:
            self.hung = True
            return "silent"
        except (OSError, EOFError):
            try:
                until("its exit", lambda: not self.node.is_running(), 0.2)
                return "died"
            except Failure:
                return "closed"


def kind(answer):
    return answer if isinstance(answer, str) else answer[4]


class Pair:
    def __init__(self, cluster, ours, theirs):
        # The C library's rule for who finds a transaction on the database.
        self.ours, self.theirs = Side(cluster, ours, "busy=0"), Side(cluster, theirs)
        self.count, self.reasons = 0, collections.Counter()
        # The last step that was compared, their answer, and ours.
        self.last = None

    def run(self, session):
        """The first difference without a reason: (number of the step, their answer, our answer)."""
        found = self.compare(session)
        if not found or found[2] == "died":
            return found
        at, theirs, ours = found
        if self.compare(session[: at + 1], has_current_schema=True) is None and self.last == (at, ours, ours):
            self.reasons["C gives our answer if its connections know the current schema"] += 1
            return None
        for _ in range(REPEATS):
            self.compare(session[: at + 1])
            step, again, _ = self.last
            if step == at and again != theirs and kind(ours) in (kind(theirs), kind(again)):
                self.reasons["C differs from run to run, as when SQLite chooses a row's id by chance"] += 1
                return None
        return found

    def compare(self, session, has_current_schema=False):
        if self.count % RENEWED == 0:
            self.ours.start()
            self.theirs.start()
        self.count += 1
        name, conns, closed, sent = f"session-{self.count:08}".encode(), {}, set(), b""
        try:
            for at, (number, what, data) in enumerate(session):
                if number in closed:
                    continue
                if number not in conns:
                    conns[number] = self.theirs.connect(), self.ours.connect()
                elif has_current_schema:
                    self.theirs.answer(conns[number][0], FORGET_SCHEMA)
                data = data.replace(generator.DATABASE.encode(), name)
                sent += data
                theirs = self.theirs.answer(conns[number][0], data)
                ours = self.ours.answer(conns[number][1], data, SILENCE if theirs == "silent" else PATIENCE)
                self.last = at, theirs, ours
                if ours == "died":
                    return at, theirs, ours
                if theirs == ours:
                    if isinstance(ours, str):
                        closed.add(number)
                    continue
                reason = differences.reason(what, data, sent, theirs, ours) or self.ask_again(conns[number][0], what, data, theirs, ours)
                if reason is None:
                    return at, theirs, ours
                self.reasons[reason.name] += 1
                if reason.ends:
                    return None
            return None
        finally:
            for pair in conns.values():
                for conn in pair:
                    conn.close()
            for side in (self.theirs, self.ours):
                if side.hung or not side.node.is_running():
                    side.start()

    def ask_again(self, conn, what, data, theirs, ours):
        """Right after others' changes C refuses for a moment, or goes by the schema as it was."""
        if isinstance(theirs, str) or not (differences.failure(theirs) or what.startswith("query_sql") and b"SELECT" in data):
            return None
        with suppress(Failure):
            return until("the same answer", lambda: self.theirs.answer(conn, data) == ours and differences.LATE, 2)
        return None


def shorten(pair, session, seconds):
    """The same difference with fewer steps: parts are left out as long as one remains."""
    end, size = time.monotonic() + seconds, len(session) // 2
    while size and time.monotonic() < end:
        at = 0
        while at < len(session) and time.monotonic() < end:
            shorter = session[:at] + session[at + size:]
            found = pair.run(shorter) if shorter else None
            if found:
                session = shorter[:found[0] + 1]
            else:
                at += size
        size //= 2
    return session


def tell(session, found):
    at, theirs, ours = found
    for number, what, data in session[:at + 1]:
        print(f"    {number} {what}: {differences.readable_request(what, data)}")
    print(f"      C:    {differences.readable(theirs)}")
    print(f"      ours: {differences.readable(ours)}", flush=True)


@pytest.mark.shipped
@pytest.mark.lasts(20)
def test_random_sessions(cluster, c_library, dist, folder, seed, size):
    # Both run on the same libc and SQLite.
    pair = Pair(cluster, Library(str(dist), folder, runtime="sid"), c_library)
    end = time.monotonic() + size("seconds", 20)
    for number in itertools.count(size("first", 0)):
        session = generator.Session(f"{seed}/{number}").make(size("steps", 60))
        if found := pair.run(session):
            session = shorten(pair, session[: found[0] + 1], 60)
            tell(session, pair.run(session) or found)
            pytest.fail(f"session {number} differs; --size=first={number} begins with it")
        if time.monotonic() > end:
            break
    print(pair.count, "sessions; known differences:", pair.reasons)


def test_an_id_that_sqlite_chooses_by_chance_is_no_difference(cluster, c_library, c_suite, dist, folder):
    pair = Pair(cluster, Library(str(dist), folder, runtime=c_suite), c_library)
    script = "CREATE TABLE t(a INTEGER PRIMARY KEY); INSERT INTO t VALUES(9223372036854775807), (NULL); SELEC"
    requests = [
        ("open", wire_client.encode_request("open", filename=generator.DATABASE, flags=0, vfs="")),
        ("exec_sql", wire_client.encode_request("exec_sql", db=0, sql=script)),
        ("query_sql", wire_client.encode_request("query_sql", db=0, sql="SELECT a FROM t")),
    ]
    session = [(0, *request) for request in requests]
    assert pair.compare(session)[0] == 2
    assert pair.run(session) is None
