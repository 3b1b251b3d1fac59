"""The script of a seed. Each seed enables a few features and habits (swarm testing), so that their rare combinations recur within it."""

from __future__ import annotations

import random
import re
from collections.abc import Sequence

from features import BASE, DEFER, ENDLESS, FEATURES, FIRST_READS, NEW_TABLE, SINCE, TRIGGER_BODIES, VALUES, VIEW_BODIES, WORDS
from harness import Value
from script import Step

FIELD = re.compile(r"\{(\w+)(:\?)?\}")
# How often a client does something, if the seed has the habit at all.
HABITS = {
    "prepare": 0.5, "bind": 0.8, "omit parameters": 0.1, "repeat": 0.35, "explain": 0.12, "batch": 0.4, "savepoint": 0.25,
    "roll back": 0.4, "immediate": 0.4, "read first": 0.8, "retry": 0.3, "reconnect": 0.05, "other request": 0.1,
    "read before": 0.7, "race": 0.7, "defer": 0.05, "contend": 0.3,
}


def literal(value: Value) -> str:
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return "NULL" if value is None else f"'{value}'" if isinstance(value, str) else str(value)


def plain_step(sql: str) -> Step:
    return Step(0, "exec", "text", (sql,))


class Generator:
    def __init__(self, seed: int, sqlite_version: str) -> None:
        self._random = rng = random.Random(seed)
        drawn = rng.choices(list(FEATURES), [feature.weight for feature in FEATURES.values()], k=rng.choice([2, 2, 3, 3, 5, 10]))
        self._features = [name for name in FEATURES if name in drawn]
        self._habits = {name: rate * (rng.random() < 0.6) for name, rate in HABITS.items()}
        self._habits |= {habit: 0.6 for name in self._features for habit in FEATURES[name].habits}
        self._reads = [sql for name in self._features for sql in FEATURES[name].reads if rng.random() < 0.75] or FEATURES["rows"].reads
        self._writes = [sql for name in self._features for sql in FEATURES[name].writes if rng.random() < 0.75]
        too_new = [text for text, minor in SINCE.items() if int(sqlite_version.split(".")[1]) < minor]
        self._writes = [sql for sql in self._writes if not any(text in sql for text in too_new)] or FEATURES["rows"].writes
        self._first_reads = rng.choice([self._reads, FIRST_READS])
        if "megabytes" in self._features:
            self._writes = [*self._writes[:6], *FEATURES["megabytes"].writes, FEATURES["megabytes"].writes[0]]
        # Earlier statements with the fields of their parameters, and the bodies of earlier transactions.
        self._statements: list[tuple[Step, list[str]]] = []
        self._bodies: list[list[Step]] = []

    def script(self) -> list[Step]:
        rng = self._random
        steps = [plain_step(self._fill(sql, [])) for sql in BASE + [sql for name in self._features for sql in FEATURES[name].setup]]
        if "large schema" in self._features and rng.random() < 0.2:
            steps.append(Step(0, "exec", "text", tuple(f"CREATE TABLE z{i}(n UNIQUE)" for i in range(60))))
        on_connect = [plain_step(sql) for name in self._features for sql in FEATURES[name].on_connect]
        pending = [list(on_connect) for _ in range(rng.choice([2, 2, 3, 4]))]
        connection, switching = 0, rng.choice([0.05, 0.2, 0.7])
        for _ in range(60 if "megabytes" in self._features else 160):
            if not pending[connection] or rng.random() < switching:
                connection = rng.randrange(len(pending))
            pending[connection] = pending[connection] or self._batched(self._unit())
            steps.append(pending[connection].pop(0)._replace(connection=connection))
            has_begun_reading = steps[-2].sql in ("BEGIN", "SAVEPOINT whole") and steps[-1].action != "exec"
            # A further connection outdates what this one has cached: its schema, or its data.
            if steps[-1].sql.endswith("ROLLBACK") and "large schema" in self._features:
                steps.append(plain_step(self._fill(NEW_TABLE, []))._replace(connection=len(pending)))
            elif has_begun_reading and self._does("race"):
                steps.append(self._statement(self._writes)._replace(connection=len(pending)))
            elif len(steps[-1].statements) > 1 and steps[-1].sql.startswith(("BEGIN;", "SAVEPOINT whole", DEFER)) and self._does("contend"):
                # It has the lock when this text arrives.
                begin, commit = (plain_step(sql)._replace(connection=len(pending)) for sql in ("BEGIN IMMEDIATE", "COMMIT"))
                steps[-1:] = [begin, steps[-1], self._statement(self._writes)._replace(connection=len(pending)), commit]
        if rng.random() < 0.08:
            at = rng.randrange(len(steps) // 2, len(steps))
            steps[at:at] = self._flood()
        return steps + [step._replace(connection=number) for number, rest in enumerate(pending) for step in rest]

    def _does(self, habit: str) -> bool:
        return self._random.random() < self._habits[habit]

    def _form(self) -> str:
        return self._random.choice(["kept", "kept", "once"]) if self._does("prepare") else "text"

    def _boundary(self, sql: str) -> Step:
        return plain_step(sql)._replace(form=self._form())

    def _flood(self) -> list[Step]:
        """More distinct statements than a cache holds, and some of them again."""
        numbers = [*range(150), *self._random.sample(range(150), 30)]
        return [Step(0, "query", self._form(), (f"SELECT n, {i} FROM a WHERE id = ?",), (self._random.randrange(9),)) for i in numbers]

    def _unit(self) -> list[Step]:
        """A transaction, or a statement on its own."""
        rng = self._random
        if rng.random() < 0.5:
            return [self._statement()]
        if self._bodies and self._does("retry"):
            body = list(rng.choice(self._bodies[-2:]))
            if rng.random() < 0.5:
                rng.shuffle(body)
        else:
            body = self._body()
        self._bodies.append(body)
        begin, end = ("SAVEPOINT whole", "RELEASE whole") if self._does("savepoint") else ("BEGIN IMMEDIATE" if self._does("immediate") else "BEGIN", "COMMIT")
        ending = [Step(0, "close") if self._does("reconnect") else self._boundary("ROLLBACK" if self._does("roll back") else end)]
        if "foreign keys" in self._features or "deferral" in self._features:
            # A deferred violation leaves the transaction open.
            ending.append(self._boundary("ROLLBACK"))
        before = [self._statement(self._reads)] if self._does("read before") else []
        opening = [self._boundary(begin)]
        if self._does("defer"):
            opening.insert(rng.randrange(2), plain_step(DEFER))
        return [*before, *opening, *body, *ending]

    def _body(self) -> list[Step]:
        rng, depth = self._random, 0
        steps = [self._statement(self._first_reads)] if self._does("read first") else []
        for _ in range(rng.choice([1, 1, 2, 3, 4, 8])):
            if self._does("savepoint"):
                steps.append(self._boundary(f"SAVEPOINT s{depth}"))
                depth += 1
            steps.append(self._statement())
            if depth and rng.random() < 0.5:
                target, goes_back = rng.randrange(depth), rng.random() < 0.7
                steps.append(self._boundary(f"{'ROLLBACK TO' if goes_back else 'RELEASE'} s{target}"))
                depth = target + goes_back
        return steps

    def _batched(self, steps: list[Step]) -> list[Step]:
        """Joins some neighbours into one request."""
        joined = steps[:1]
        for step in steps[1:]:
            last = joined[-1]
            if all(it.action == "exec" and (it.sql.startswith(DEFER) or not it.sql.startswith("PRAGMA")) for it in (last, step)) and self._does("batch"):
                joined[-1] = Step(0, "exec", "text", last.statements + step.statements, last.parameters + step.parameters)
            else:
                joined.append(step)
        return joined

    def _statement(self, templates: Sequence[str] = ()) -> Step:
        """From these templates; by default any statement, or an earlier one again."""
        rng = self._random
        if not templates and self._statements and self._does("repeat"):
            step, fields = rng.choice(self._statements[-12:])
            if rng.random() < 0.4:
                return step
        else:
            template, fields = rng.choice(templates or (self._writes if rng.random() < 0.65 else self._reads)), []
            sql, action = self._fill(template, fields), self._action(template)
            if self._does("explain") and not sql.startswith("PRAGMA") and len(sql) < 1000 and "long" not in sql:
                sql, action = rng.choice(["EXPLAIN ", "EXPLAIN ", "EXPLAIN QUERY PLAN "]) + sql, "query"
            step = Step(0, action, self._form(), (sql,))
        count = rng.randint(0, len(fields)) if self._does("omit parameters") else len(fields)
        step = step._replace(parameters=tuple(rng.choice(VALUES[field]) for field in fields[:count]))
        self._statements.append((step, fields))
        return step._replace(action="prepare") if step.form == "kept" and rng.random() < 0.1 else step

    def _action(self, template: str) -> str:
        if template in ENDLESS:
            return "peek"
        if "RETURNING" in template or self._does("other request"):
            return self._random.choice(["exec", "query", "peek"])
        return "query" if template.startswith("SELECT") or (template.startswith("PRAGMA") and "=" not in template) else "exec"

    def _fill(self, template: str, parameters: list[str]) -> str:
        """Appends the fields that become parameters to `parameters`."""
        rng, binds = self._random, self._does("bind")
        words = {name: rng.choice(choices) for name, choices in WORDS.items()}

        def replace(field: re.Match[str]) -> str:
            name = field[1]
            if name == "trigger":
                return self._trigger()
            if name == "select":
                return self._part(VIEW_BODIES)
            if field[2] and binds:
                parameters.append(name)
                return "?"
            return words[name] if name in words else literal(rng.choice(VALUES[name]))

        return FIELD.sub(replace, template)

    def _part(self, templates: dict[str, list[str]]) -> str:
        return self._fill(self._random.choice([sql for name in self._features for sql in templates.get(name, ())]), [])

    def _trigger(self) -> str:
        event, row = self._random.choice([("INSERT", "new"), ("UPDATE", "new"), ("DELETE", "old")])
        body = "".join(self._part(TRIGGER_BODIES).replace("@", row) + "; " for _ in range(self._random.choice([1, 1, 2])))
        return f"AFTER {event} ON {self._random.choice(WORDS['t'])} BEGIN {body}END"
