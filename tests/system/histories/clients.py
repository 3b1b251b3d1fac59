"""Clients that run random transactions on a cluster and write down what they were told, in the facts of checker.py."""
import collections
import functools
import itertools
import math
import random
import threading
import time

import library
import wire_client
from checker import FAILED, OK, PROVISIONAL, ROLLED_BACK, UNCONFIRMED, UNKNOWN, WRITES, Transaction, read_at_once

LISTS, REGISTERS, GROUPS, ACCOUNTS, MONEY = 4, 4, 2, 6, 100
LEASE = REGISTERS                    # the register that only duels and other aimed faults write
STRANDED = -1                        # the set that only the fault `strand` adds to
LIST_LENGTH, GROUP_SIZE = 80, 60     # then another one is begun
# Harmless when repeated.
SCHEMA = ("CREATE TABLE IF NOT EXISTS lists(k INTEGER PRIMARY KEY, v TEXT)",
          "CREATE TABLE IF NOT EXISTS registers(k INTEGER PRIMARY KEY, version INT, v INT, pad)",
          "CREATE TABLE IF NOT EXISTS elements(g INT, v INT, pad, PRIMARY KEY(g, v))",
          "CREATE INDEX IF NOT EXISTS backwards ON elements(v DESC, g)",
          "CREATE TABLE IF NOT EXISTS accounts(k INTEGER PRIMARY KEY, balance INT)",
          "CREATE TABLE IF NOT EXISTS marks(mark)",
          *(f"INSERT OR IGNORE INTO registers VALUES({k}, 0, 0, '')" for k in range(REGISTERS + 1)),
          f"INSERT OR IGNORE INTO accounts VALUES {', '.join(f'({k}, {MONEY})' for k in range(ACCOUNTS))}")
# What changes nothing that is read, but pages, snapshots and what others have compiled.
CHORES = ("VACUUM", "ANALYZE", "REINDEX", "CREATE TABLE IF NOT EXISTS junk(a)", "DROP TABLE IF EXISTS junk", "INSERT INTO junk VALUES(zeroblob(1500000))",
          "CREATE INDEX IF NOT EXISTS more ON elements(g, pad)", "DROP INDEX IF EXISTS more")
BOUNDS = (("BEGIN", ("COMMIT", "END")), ("BEGIN IMMEDIATE", ("COMMIT",)), ("SAVEPOINT one", ("RELEASE one", "COMMIT")))
# What these answers say was not written; checker.py proves it. Others (10506, lost connections) leave it open.
NOTHING_WRITTEN = {5: "busy", 9: "interrupted", 517: "old snapshot", 12: "no database", 10250: "not leader"}
DUPLICATE = 1555


class Refused(Exception):
    def __init__(self, reply):
        super().__init__(f"{reply.get('code')} {reply.get('message')}")
        self.code = reply.get("code")


class Operation:
    """One statement. `sent` are the facts if it is done; `told` makes them, with what the answer says, from the rows or the count.
    `duplicate` are the facts if it is refused as a duplicate, where that is expected."""

    def __init__(self, sql, params, sent=(), told=None, rows=False, duplicate=None):
        self.sql, self.params, self.sent, self.rows, self.duplicate = sql, params, list(sent), rows, duplicate
        self.told = told or (lambda _: self.sent)
        self.writes = not sql.startswith("SELECT")


@functools.cache
def has_leases(name: str) -> bool:
    """Whether this library reads under leases, as all but C do. Only those know the variable that turns leases off."""
    with open(library.Library(name).file, "rb") as file:
        return b"LIBDQLITE_READS" in file.read()


class Wares:
    """What the clients share: which values are new, which lists and sets are in use."""

    def __init__(self):
        self.numbers, self.lengths = itertools.count(1), collections.Counter()
        self.wrong, self.calm = [], False
        # The last element that each client wanted to add: (set, value).
        self.added = {}
        # The library under test. Nodes on another library beside it have excuses.
        self.lut = None

    def place(self, kind, count, size, choice):
        """One of `count` lists or sets in use; a full one is followed by another."""
        slot = choice.randrange(count)
        self.lengths[kind, slot] += 1
        return slot + count * (self.lengths[kind, slot] // size)

    def newest(self, kind, count, size, choice):
        slot = choice.randrange(count)
        return slot + count * (self.lengths[kind, slot] // size)

    def total(self, rows):
        # Who reads on a follower may be there before the accounts.
        if rows and sum(row[0] for row in rows) != ACCOUNTS * MONEY:
            self.wrong.append(f"the accounts hold {[row[0] for row in rows]}")
        return []


def listed(text):
    return tuple(int(v) for v in text.split()) if text else ()


class Client(threading.Thread):
    """`flags` 1: reads on any node. What it finds may be `age` seconds old; None: it claims that it is not, which is wrong."""

    def __init__(self, number, cluster, wares, history, seed, flags=0, age=None):
        super().__init__(daemon=True)
        self.number, self.cluster, self.wares, self.history, self.flags, self.age = number, cluster, wares, history, flags, age
        self.random, self.ending = random.Random(f"{seed}/{number}"), threading.Event()
        self.conn, self.idle, self.node, self.known = None, None, None, {}
        self.answers, self.leaves, self.opened = collections.Counter(), math.inf, 0
        # Of the process that the connection leads to.
        self.on_c, self.excuse = False, None

    # -- statements
    def write(self):
        choice, value = self.random, next(self.wares.numbers)
        pad = "x" * choice.choice((0, 10, 100, 10, 5000, 10, 0, 10, 30000 if choice.random() < 0.2 else 10))
        kind = choice.random()
        if kind < 0.45:
            key = self.wares.place("list", LISTS, LIST_LENGTH, choice)
            return Operation("INSERT INTO lists VALUES(?1, ?2) ON CONFLICT(k) DO UPDATE SET v = v || ' ' || excluded.v", [key, str(value)],
                             [("append", f"list{key}", value)])
        if kind < 0.6:
            return self.add(self.wares.place("set", GROUPS, GROUP_SIZE, choice), pad)
        if kind < 0.66 and (others := [it for client, it in self.wares.added.copy().items() if client != self.number]):
            return self.repeat(*max(others, key=lambda it: it[1]))
        key = choice.randrange(REGISTERS)
        if kind < 0.74 or key not in self.known:
            return self.overwrite(key, pad)
        return self.take(key) if kind < 0.87 else self.renew(key)

    def add(self, key, pad=""):
        value = next(self.wares.numbers)
        self.wares.added[self.number] = key, value
        return Operation("INSERT INTO elements VALUES(?, ?, ?)", [key, value, pad], [("add", f"set{key}", value)])

    @staticmethod
    def repeat(key, value):
        """Changes nothing, and is refused as a duplicate if another client's element exists."""
        return Operation("INSERT INTO elements SELECT * FROM elements WHERE g = ? AND v = ?", [key, value],
                         told=lambda _: [("absent", f"set{key}", value)], duplicate=[("present", f"set{key}", value)])

    def overwrite(self, key, pad=""):
        value, name = next(self.wares.numbers), f"register{key}"
        return Operation("UPDATE registers SET version = version + 1, v = ?, pad = ? WHERE k = ? RETURNING version", [value, pad, key],
                         [("write", name, None, value)], lambda rows: [("write", name, rows[0][0], value)], rows=True)

    def take(self, key):
        """Writes a register if it still is as this client knows it."""
        value, name, version = next(self.wares.numbers), f"register{key}", self.known[key][0]

        def told(count):
            if count == 0:
                return []
            self.known[key] = version + 1, value
            return [("write", name, version + 1, value)]

        return Operation("UPDATE registers SET version = version + 1, v = ? WHERE k = ? AND version = ?", [value, key, version],
                         [("write", name, version + 1, value)], told)

    def renew(self, key):
        """Changes nothing, and tells whether a register still is as this client knows it."""
        version, value = self.known[key]

        def told(count):
            if count == 0:
                self.known.pop(key, None)
            return [("read", f"register{key}", version, value)] if count else []

        return Operation("UPDATE registers SET v = v WHERE k = ? AND version = ? AND v = ?", [key, version, value], told=told)

    def read(self):
        choice, kind = self.random, self.random.random()
        if kind < 0.45:
            key = self.wares.newest("list", LISTS, LIST_LENGTH, choice)
            return Operation("SELECT v FROM lists WHERE k = ?", [key], told=lambda rows: [("list", f"list{key}", listed(rows[0][0] if rows else ""))],
                             rows=True)
        if kind < 0.6:
            key = self.wares.newest("set", GROUPS, GROUP_SIZE, choice)
            return self.read_set(key, choice.choice(("", " INDEXED BY backwards", " NOT INDEXED")))
        if kind < 0.9:
            return self.read_registers()
        return Operation("SELECT balance FROM accounts", [], told=self.wares.total, rows=True)

    @staticmethod
    def read_set(key, hint=""):
        return Operation(f"SELECT v FROM elements{hint} WHERE g = ?", [key],
                         told=lambda rows: [("set", f"set{key}", frozenset(row[0] for row in rows))], rows=True)

    def read_registers(self):
        return Operation("SELECT k, version, v FROM registers", [], told=self.registers, rows=True)

    def registers(self, rows):
        self.known = {k: (version, v) for k, version, v in rows}
        return [("read", f"register{k}", version, v) for k, version, v in rows]

    def transfer(self):
        """Money from one account to another: two statements that belong together."""
        one, two = self.random.sample(range(ACCOUNTS), 2)
        amount = self.random.randrange(1, 20)
        return [Operation("UPDATE accounts SET balance = balance + ? WHERE k = ?", [change, k]) for k, change in ((one, -amount), (two, amount))]

    # -- the connection
    def connect(self):
        """To the leader that some node names, or just to some node."""
        live = self.cluster.live()
        if not live:
            return False
        self.node = self.random.choice(live)
        if self.random.random() < 0.8 and not self.flags:
            reply = self.cluster.ask(self.node, "leader", 1.0)
            self.node = self.cluster.number_of(reply.get("address")) if reply else None
        if self.node is None:
            return False
        self.conn = self.cluster.conn(self.node, self.random.choice((0.2, 0.7, 2.0, 8.0)))
        self.leaves = time.monotonic() + self.random.choice((0.5, 5.0, math.inf))
        return self.open()

    def go_to(self, node, timeout):
        self.close()
        self.node, self.conn = node, self.cluster.conn(node, timeout)
        return self.open()

    def open(self):
        self.opened += 1
        reply = self.conn.call("open", filename="ledger", flags=self.flags, vfs="")
        # After the answer: if the node has been started again since, this connection tells nothing more.
        host = self.cluster.host(self.node)
        self.on_c = host.is_c
        # The C library, and release 11, promise less to a transaction with the write lock.
        by_lease = has_leases(host.name) and self.cluster.environments[self.node].get("LIBDQLITE_READS") != "quorum"
        self.excuse = None if host is self.wares.lut else PROVISIONAL if by_lease else UNCONFIRMED
        if reply["response"] != "db":
            self.close()
        return reply["response"] == "db"

    def close(self):
        if self.conn:
            self.conn.close()
        self.conn = None

    def run_sql(self, sql, params=None, rows=False):
        """Rows or the number of changed ones. Some go by way of a prepared statement."""
        if self.random.random() < 0.3 and ";" not in sql:
            reply = self.conn.call("prepare", db=0, sql=sql)
            if reply["response"] != "stmt":
                raise Refused(reply)
            statement = reply["id"]
            reply = (self.conn.call if rows else self.call)("query" if rows else "exec", db=0, stmt=statement, params=params)
            reply = self.all_rows(reply)
            if reply["response"] != "failure" or reply["code"] == DUPLICATE:
                self.conn.call("finalize", db=0, stmt=statement)
        elif rows:
            reply = self.all_rows(self.conn.call("query_sql", db=0, sql=sql, params=params))
        else:
            reply = self.call("exec_sql", int(len(params or ()) > 255), db=0, sql=sql, params=params)
        if reply["response"] == "failure":
            raise Refused(reply)
        return [[value for _, value in row] for row in reply["rows"]] if rows else reply["rows_affected"]

    def perform(self, operation):
        """The facts that its answer tells."""
        try:
            return operation.told(self.run_sql(operation.sql, operation.params, operation.rows))
        except Refused as error:
            if error.code == DUPLICATE and operation.duplicate:
                return operation.duplicate
            raise

    def call(self, name, schema=0, **fields):
        """Sometimes an interrupt follows. It has an answer of its own, and stops nothing that is done."""
        if self.on_c or self.random.random() > 0.05:
            return self.conn.call(name, schema, **fields)
        self.conn.send(wire_client.encode_request(name, schema, **fields))
        time.sleep(self.random.choice((0, 0.0003, 0.001, 0.004)))
        self.conn.send(wire_client.encode_request("interrupt", db=0))
        reply = self.conn.recv()
        self.conn.recv()
        return reply

    def all_rows(self, reply):
        rows = reply.get("rows")
        while reply.get("more"):
            reply = self.conn.recv()
            if reply["response"] == "rows":
                rows += reply["rows"]
                reply["rows"] = rows
        return reply

    # -- transactions
    def run(self, work=None):
        try:
            (work or self.work)()
        except Exception as error:  # a mistake of the test itself must not pass for a quiet client
            self.wares.wrong.append(f"client {self.number}: {error!r}")

    def work(self):
        while not self.ending.is_set():
            try:
                if not self.conn and not self.connect():
                    self.ending.wait(0.03)
                    continue
            except (OSError, EOFError):
                self.close()
                self.ending.wait(0.03)
                continue
            if self.wares.calm:
                self.ending.wait(0.05)
                continue
            self.one()
            if time.monotonic() > self.leaves:
                self.close()
            if self.random.random() < 0.2:
                self.ending.wait(self.random.uniform(0, 0.05))
        self.close()
        if self.idle:
            self.idle.close()

    def one(self):
        kind = self.random.random()
        if self.flags and kind < 0.5:
            self.together("BEGIN", [self.read() for _ in range(self.random.randint(2, 4))], "COMMIT")
        elif self.flags or kind < 0.3:
            self.autocommit(self.read())
        elif kind < 0.55:
            self.autocommit(self.write())
        elif kind < 0.555:
            self.autocommit(Operation(self.random.choice(CHORES), []))
        elif kind < 0.61:
            self.text()
        elif kind < 0.65:
            self.script()
        elif kind < 0.72:
            self.retry()
        elif kind < 0.8:
            self.overtaken()
        else:
            self.transaction()

    def note(self, began, outcome, facts, error=None):
        self.answers[f"{outcome}: {error}" if error else outcome] += 1
        self.record(began, time.monotonic(), outcome, facts, error)

    def record(self, began, ended, outcome, facts, remark):
        if not facts:
            return
        connection = None if self.age is None else (self.number, self.opened)
        # The C library confirms no read: unless a write is committed with it, it may be of any age.
        if self.on_c and not self.wares.lut.is_c and (outcome == ROLLED_BACK or not any(fact[0] in WRITES for fact in facts)):
            began = -math.inf
        self.history.append(Transaction(self.number, began - (self.age or 0), ended, outcome, facts,
                                        f"node {self.node}{' (C)' if self.on_c else ''}{f', {remark}' if remark else ''}", connection))

    def failed(self, error):
        """The outcome of what was refused or not answered; ends the connection unless it is of use."""
        if isinstance(error, Refused):
            if error.code == 12 and self.random.random() < 0.5:
                try:
                    self.open()
                except (OSError, EOFError):
                    self.close()
            elif error.code not in (5, 517) and self.random.random() < 0.8:
                self.close()
            else:
                self.ending.wait(0.01)
            return FAILED if error.code in NOTHING_WRITTEN else UNKNOWN
        self.close()
        return UNKNOWN

    def autocommit(self, operation):
        """Whether it was done."""
        began = time.monotonic()
        try:
            self.note(began, OK, self.perform(operation))
            return True
        except (Refused, OSError, EOFError) as error:
            self.note(began, self.failed(error), operation.sent, error)
            return False

    def plain_writes(self, count):
        """Writes whose answer tells nothing, so that they may be parts of a text."""
        return [op for op in (self.write() for _ in range(count)) if op.sent and not op.rows and op.sent[0][0] != "write"]

    def script(self):
        """Some transactions in one text, each by itself. A refusal that says that nothing was written speaks of all of them."""
        operations = self.plain_writes(self.random.choice((3, 3, 10, 10, 10 if self.on_c else 600)))
        began, outcome, said = time.monotonic(), OK, None
        try:
            self.run_sql("; ".join(op.sql for op in operations), [param for op in operations for param in op.params])
        except (Refused, OSError, EOFError) as error:
            outcome, said = self.failed(error), error
            # Who has to wait for others too long, or is interrupted, is told so in the middle. The C library says anything there.
            if isinstance(error, Refused) and (error.code in (5, 9) or self.on_c):
                outcome = UNKNOWN
        for operation in operations:
            self.note(began, outcome, operation.sent, said)

    def text(self):
        """A whole transaction in one text."""
        operations = self.plain_writes(self.random.randint(2, 4))
        operations += self.transfer() if self.random.random() < 0.4 else []
        # Numbered parameters count from the statement's own start.
        sql = "; ".join(["BEGIN", *(op.sql for op in operations), "COMMIT"])
        params = [param for op in operations for param in op.params]
        facts, began = [fact for op in operations for fact in op.sent], time.monotonic()
        try:
            self.run_sql(sql, params)
            self.note(began, OK, facts)
        except (Refused, OSError, EOFError) as error:
            outcome = self.failed(error)
            self.note(began, outcome, facts, error)
            if self.conn:
                self.undo()

    def transaction(self):
        choice, (begin, ends) = self.random, self.random.choice(BOUNDS)
        operations = [self.read() if choice.random() < 0.5 else self.write() for _ in range(choice.randint(1, 4))]
        if choice.random() < 0.25:
            operations += self.transfer()
        self.together(begin, operations, "ROLLBACK" if choice.random() < 0.1 else choice.choice(ends))

    def retry(self):
        """Reads and then writes after a plain BEGIN, as Go's BeginTx makes it. After 517 the same statements come again, on this connection
        or, as from a pool, on another one. Sometimes the next attempt finds nothing to write."""
        choice = self.random
        key, pooled = choice.randrange(REGISTERS), choice.random() < 0.5

        def statements(writes):
            yield self.read_registers()
            if writes and key in self.known:
                yield self.take(key)

        for attempt in range(5):
            error = self.together("BEGIN", statements(not attempt or choice.random() < 0.85), "COMMIT")
            if not isinstance(error, Refused) or error.code != 517 or not self.conn or self.wares.calm:
                return
            self.answers[f"tried again on {'another' if pooled else 'the same'} connection"] += 1
            if pooled and not self.change_connection():
                return

    def overtaken(self):
        """Reads after a plain BEGIN, lets others commit, and then writes: the node checks whether the read still holds."""
        def statements():
            yield self.read()
            self.ending.wait(self.random.uniform(0, 0.02))
            yield self.write()

        self.together(self.random.choice(("BEGIN", "SAVEPOINT one")), statements(), "COMMIT")

    def change_connection(self):
        """To another one to the same node. The last one stays open and idle."""
        idle, self.conn = self.conn, None
        if self.idle:
            self.idle.close()
        self.idle = idle
        try:
            return self.go_to(self.node, idle.sock.gettimeout())
        except (OSError, EOFError):
            self.close()
            return False

    def together(self, begin, operations, end):
        """Returns the error that ended it, if any. `begin` None: the caller has sent a plain BEGIN."""
        began, statements, sent, ending, said = time.monotonic(), [], [], False, None
        try:
            if begin:
                self.run_sql(begin)
            for operation in operations:
                sent = operation.sent
                statements.append((operation.writes, self.perform(operation), time.monotonic()))
                sent = []
            ending = True
            self.run_sql(end)
            outcome = ROLLED_BACK if end == "ROLLBACK" else OK
        except (Refused, OSError, EOFError) as error:
            said = error
        # Before the failure is dealt with, which may open the database anew.
        since, answered, facts = read_at_once(statements, began, begin == "BEGIN IMMEDIATE", self.excuse)
        self.record(since, answered, OK, facts, "as it was answered")
        if said:
            outcome = self.failed(said)
            # Nobody asked for it to be committed.
            outcome = outcome if ending and end != "ROLLBACK" else FAILED
            if self.conn and self.undo() and outcome == FAILED:
                outcome = ROLLED_BACK
        whole = [fact for _, told, _ in statements for fact in told] + sent
        self.note(began, outcome, [] if (whole, began) == (facts, since) else whole, said)
        return said

    def undo(self):
        """Whether a ROLLBACK was acknowledged. Without a transaction it is refused, and right so."""
        try:
            self.run_sql("ROLLBACK")
            return True
        except (Refused, OSError, EOFError) as error:
            if not isinstance(error, Refused) or error.code != 1:
                self.close()
            return False


def final_read(conn, history):
    """One transaction that reads everything, after all others have ended."""
    began, facts = time.monotonic(), []

    def rows(sql):
        reply = conn.query(sql)
        if reply["response"] != "rows":
            raise Refused(reply)
        return [[value for _, value in row] for row in reply["rows"]]

    conn.call("exec_sql", db=0, sql="BEGIN")
    facts += [("list", f"list{k}", listed(v)) for k, v in rows("SELECT k, v FROM lists")]
    facts += [("read", f"register{k}", version, v) for k, version, v in rows("SELECT k, version, v FROM registers")]
    groups = collections.defaultdict(set)
    for group, value in rows("SELECT g, v FROM elements"):
        groups[group].add(value)
    facts += [("set", f"set{group}", frozenset(values)) for group, values in groups.items()]
    total = sum(row[0] for row in rows("SELECT balance FROM accounts"))
    if conn.call("exec_sql", db=0, sql="COMMIT")["response"] != "result":
        raise Refused({"message": "the last read was not confirmed"})
    history.append(Transaction("last", began, time.monotonic(), OK, facts))
    return total == ACCOUNTS * MONEY
