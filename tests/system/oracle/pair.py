"""A connection to the node and its twin on plain SQLite, which take each step together.

A transaction that only reads is compared at its snapshot. If the node lets an overtaken transaction write, the twin runs it
again from its start on the newest data, where each result must be the same. So writers are replayed in commit order.
"""

from __future__ import annotations

import re
from collections import Counter

from compare import compare
from plain import ROWS_IN_EXEC, Plain
from remote import Remote
from script import Result, Step

CONSTRAINT, BUSY_SNAPSHOT = 19, 517
ROLLED_BACK = "; the transaction was rolled back"
READ_SCHEMA = "SELECT count(*) FROM sqlite_master"

# These classify the statements of `features.py`, not SQL in general.
CHANGES_ROWS = re.compile("INSERT|UPDATE|DELETE|REPLACE")
WRITES = re.compile(CHANGES_ROWS.pattern + r"|CREATE|DROP|ALTER|VACUUM|REINDEX|ANALYZE|BEGIN \w|PRAGMA (user_version|application_id) =")
WRITES_ONLY_TEMP = re.compile(r"(INSERT INTO|UPDATE|DELETE FROM|CREATE TABLE|DROP TABLE) (temp|side)\.")
MAY_BE_TEMP = re.compile(r"\bm\d")
# These take neither a snapshot nor the lock.
OPENING = re.compile("BEGIN$|SAVEPOINT|PRAGMA defer_foreign_keys =")
BOUNDARY = re.compile("BEGIN|COMMIT|ROLLBACK|SAVEPOINT|RELEASE")
LASTING_SETTING = re.compile(r"PRAGMA (?!user_version|application_id|defer_foreign_keys)\w+ =")
IGNORES_SCHEMA_CHANGES = re.compile(r"EXPLAIN|PRAGMA (\w+\(|\w+_check)")


def may_lock(sql: str) -> bool:
    return bool(WRITES.match(sql)) and not WRITES_ONLY_TEMP.match(sql)


class Pair:
    def __init__(self, number: int, remote: Remote, plain: Plain, counts: Counter[str]) -> None:
        self._number, self._remote, self._plain, self._counts = number, remote, plain, counts
        # The open transaction's statements before its first write, with their results.
        self._reads: list[tuple[Step, Result]] = []
        self._has_tried_to_write = False
        self._is_overtaken = False
        self._knows_rows_affected = True
        self._commits = 0
        # The value of defer_foreign_keys with which the open transaction began.
        self._deferral = 0

    def close(self) -> None:
        self._remote.close()
        self._plain.close()

    def in_transaction(self) -> bool:
        return self._plain.in_transaction()

    def has_lock(self) -> bool:
        return self._plain.has_lock()

    def may_have_lock(self) -> bool:
        """A write that was compiled for an older schema takes the lock, even if it then fails to compile or has nothing to do."""
        return self._has_tried_to_write or self.has_lock()

    def commits(self) -> int:
        """How many of its transactions may have changed the database."""
        return self._commits

    def overtake(self) -> None:
        """Another connection has committed."""
        self._is_overtaken = self._plain.has_snapshot()

    def is_overtaken(self) -> bool:
        return self._is_overtaken

    def ask(self, sql: str, action: str = "query") -> Result:
        step = Step(self._number, action, "text", (sql,))
        return self._check(step, self._remote.run(step))

    def run(self, step: Step) -> None:
        if not self._has_one_outcome(step):
            self._counts["left out"] += 1
            return
        if IGNORES_SCHEMA_CHANGES.match(step.sql):
            # SQLite answers these from the schema that the connection last read.
            self.ask(READ_SCHEMA)
        if step.sql.startswith("PRAGMA defer_foreign_keys =") and len(step.statements) == 1 and not self.in_transaction():
            # After a rollback of DDL, the next compilation reads the schema, and that would end the setting.
            self.ask(READ_SCHEMA)
        if step.sql.startswith("EXPLAIN DROP"):
            # The listing shows whether the temporary database is open, which compiling for an older schema may have done.
            self.ask("SELECT count(*) FROM temp.sqlite_master")
        self._settle(step, self._check(step, self._remote.run(step)))

    def _settle(self, step: Step, result: Result) -> None:
        is_settled = not result.code and (self._plain.has_snapshot() or all(map(BOUNDARY.match, step.statements)))
        if self.in_transaction() and not self.has_lock() and not self._is_overtaken and not is_settled:
            # Compiling may take the snapshot, depending on what is cached. This takes it on both sides.
            self.ask(READ_SCHEMA)

    def try_to_queue(self, step: Step) -> bool:
        """Sends the step if it is certain to wait for the write lock. `finish` must follow when that is free.

        Only its last statement may be other than `OPENING`.
        """
        # Otherwise the snapshot would depend on when the request arrives.
        is_settled = not self.in_transaction() or self._plain.has_snapshot()
        *opening, write = step.statements
        if opening and (self.in_transaction() or sum(map(bool, map(BOUNDARY.match, step.statements))) > 1):
            return False
        queues = CHANGES_ROWS.match(write) or (write == "BEGIN IMMEDIATE" and not self.in_transaction())
        if not (queues and is_settled and self._remote.can_send(step) and self._needs_lock(write) and self._has_one_outcome(step)):
            return False
        self._remote.send(step)
        self._counts["queued within a text" if opening else "queued"] += 1
        return True

    def finish(self, step: Step) -> None:
        self._settle(step, self._check(step, self._remote.receive(step)))

    def _has_one_outcome(self, step: Step) -> bool:
        if step.action == "prepare":
            # A PRAGMA may take effect now or when it runs. In a transaction, a missing table may be noticed now or then.
            return not self.in_transaction() and not step.sql.startswith("PRAGMA")
        if "changes()" in step.sql and not self._knows_rows_affected:
            return False
        if LASTING_SETTING.match(step.sql):
            # A rollback keeps the setting, so the twin could not repeat earlier reads.
            # While FTS or R-tree has a blob open, SQLite applies case_sensitive_like to the indexes of the whole process.
            return not self.in_transaction() or (self.has_lock() and "case_sensitive_like" not in step.sql)
        # A write that has nothing to do, or does not compile, may or may not move the transaction to the newest data.
        return not (self._is_overtaken and may_lock(step.sql)) or self._needs_lock(step.sql)

    def _needs_lock(self, sql: str) -> bool:
        if CHANGES_ROWS.match(sql) and not MAY_BE_TEMP.search(sql):
            return may_lock(sql) and self._plain.compiles(sql)
        # The twin finds this out with an EXPLAIN, at which SQLite resets its count.
        before, needs = self._plain.changes(), self._plain.needs_lock(sql)
        self._knows_rows_affected &= self._plain.changes() == before
        return needs

    def _check(self, step: Step, found: Result) -> Result:
        self._counts.update(requests=1, rows=len(found.rows), errors=int(found.code != 0))
        if step.action == "prepare":
            compare(step, found, self._plain.prepare(step.sql))
            return found
        if self._is_overtaken and may_lock(step.sql):
            # Tolerated: an overtaken transaction may always be refused, since the check of its reads has a time limit.
            if found.code == BUSY_SNAPSHOT:
                self._counts["refused"] += 1
                self._knows_rows_affected = False
                return found
            self._move_to_newest()
        expected, is_lost = self._expect(step, len(found.rows) if found.is_partial else None)
        if not self._knows_rows_affected:
            expected = expected._replace(rows_affected=found.rows_affected)
        compare(step, found, expected)
        if is_lost:
            self._counts["lost"] += 1
            probe = Step(self._number, "query", "text", (READ_SCHEMA,))
            compare(probe, self._remote.run(probe), expected, " after a lost transaction")
            self.ask("ROLLBACK", "exec")
        return found

    def _expect(self, step: Step, limit: int | None) -> tuple[Result, bool]:
        """The twin's result, and whether a failure has ended an earlier request's transaction without the client asking for that."""
        result, is_older = Result(), True
        for single in step.split():
            is_older &= self.in_transaction()
            result = self._run_plain(single, limit)
            self._record(single, result)
            if result.code:
                break
        is_lost = is_older and not self.in_transaction() and result.code & 0xFF not in (0, CONSTRAINT)
        is_lost &= self._remote.reports_lost_transactions
        return result._replace(message=result.message + ROLLED_BACK * is_lost), is_lost

    def _run_plain(self, step: Step, limit: int | None) -> Result:
        return self._plain.execute(step.sql, step.parameters) if step.action == "exec" else self._plain.query(step.sql, step.parameters, limit)

    def _record(self, step: Step, result: Result) -> None:
        if CHANGES_ROWS.match(step.sql):
            # Tolerated: after a write that was refused or did not compile, SQLite's count depends on whether the statement had started.
            # Statements such as COMMIT repeat that count, until the next write sets it.
            self._knows_rows_affected = self._plain.compiled and result != ROWS_IN_EXEC
        self._has_tried_to_write |= may_lock(step.sql)
        if not self.in_transaction():
            if self._plain.has_snapshot():
                # SQLite 3.40 keeps the snapshot of a failed write to FTS5 for one more statement. On a node that would be a stale read.
                self._plain.query(READ_SCHEMA)
            if self._has_tried_to_write:
                # After a failed ALTER TABLE, SQLite keeps a schema that was rolled back. This drops it while the cookies differ.
                self._plain.prepare(READ_SCHEMA)
            self._commits += self._has_tried_to_write and step.sql != "ROLLBACK"
            self._reads, self._has_tried_to_write, self._is_overtaken = [], False, False
        elif not self.has_lock():
            if not self._reads:
                [(self._deferral,)] = self._plain.query("PRAGMA defer_foreign_keys").rows
            self._reads.append((step, result))

    def _move_to_newest(self) -> None:
        self._counts["moved"] += 1
        self._is_overtaken = False
        self._plain.execute("ROLLBACK")
        if self._deferral:
            self._plain.execute("PRAGMA defer_foreign_keys = 1")
        for step, seen in self._reads:
            again = self._run_plain(step, len(seen.rows) if seen.is_partial else None)
            # The rollback has not restored the connection's counters.
            compare(step, seen, again._replace(last_insert_id=seen.last_insert_id, rows_affected=seen.rows_affected), " in commit order")
