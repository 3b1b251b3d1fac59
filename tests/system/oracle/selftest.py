"""Shows that the comparison can fail: connections with a planted bug must be caught, and their scripts shrunk."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from compare import Mismatch
from harness import Failure
from remote import Remote
from script import Result, Step, from_text, to_text
from shrink import shrink
from subject import Subject

SCRIPT = from_text("""
(0, 'exec', 'text', ('CREATE TABLE t(n UNIQUE)', 'CREATE TABLE unread(n)'))
(0, 'exec', 'kept', ('INSERT INTO t VALUES(?)',), (1,))
(0, 'exec', 'kept', ('INSERT INTO t VALUES(?)',), (1,))
(1, 'exec', 'text', ('BEGIN',))
(1, 'query', 'text', ('SELECT n FROM t',))
(0, 'exec', 'text', ('UPDATE t SET n = 2',))
(1, 'exec', 'text', ('UPDATE t SET n = 3',))
(0, 'exec', 'text', ('INSERT INTO unread VALUES(4)',))
""")


def with_results(change: Callable[[Result], Result]) -> type[Remote]:
    class Wrong(Remote):
        def receive(self, step: Step) -> Result:
            return change(super().receive(step))

    return Wrong


class WritesAnotherValue(Remote):
    def send(self, step: Step) -> None:
        super().send(step._replace(statements=(step.sql.replace("(4)", "(5)"),)))


# Each with the kind of mismatch that it must cause.
BUGS = [
    ("rows", with_results(lambda it: it._replace(rows=it.rows[:-1]))),
    ("rows", with_results(lambda it: it._replace(rows=[(1.0,)]) if it.rows == [(1,)] else it)),
    ("rows", WritesAnotherValue),
    ("rows_affected", with_results(lambda it: it._replace(rows_affected=0))),
    ("last_insert_id", with_results(lambda it: it._replace(last_insert_id=0))),
    ("code 19 instead of 2067", with_results(lambda it: it._replace(code=it.code & 0xFF))),
    ("code 517 instead of 0", with_results(lambda _: Result(517))),
    ("rows in commit order", with_results(lambda it: Result() if it.code == 517 else it)),
]


def self_test(subject: Subject) -> None:
    def fails(kind: str, remote: type[Remote], steps: list[Step]) -> bool:
        try:
            subject.run("default", steps, remote)
        except Mismatch as mismatch:
            return mismatch.kind == kind
        return False

    subject.run("default", SCRIPT)
    for number, (kind, remote) in enumerate(BUGS):
        if not fails(kind, remote, SCRIPT):
            raise Failure(f"planted bug {number} did not cause the mismatch {kind!r}")
    shrunk = to_text(shrink(SCRIPT, partial(fails, "rows", WritesAnotherValue)))
    if from_text(shrunk) != [SCRIPT[0].split()[1], SCRIPT[-1]]:
        raise Failure(f"expected a shrunk script of two statements, found:\n{shrunk}")
    print(f"oracle: ok, caught {len(BUGS)} planted bugs")
