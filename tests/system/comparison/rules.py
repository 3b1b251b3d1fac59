"""Which differences fail a comparison, and which of them accepted.txt accepts."""

from __future__ import annotations

import re
from dataclasses import dataclass

from comparison.life import COMPLETE, END, FACTOR, USUAL, WARNINGS

WORSE, GROWS, BECOMES, LOGS, FAILS = "worse up to", "grows up to", "becomes", "logs", "fails"
RULE = re.compile(rf"({WORSE}|{GROWS}) (\d+)|({BECOMES}|{LOGS}) (.+)")


@dataclass(frozen=True)
class Finding:
    # The life, the size, and the name of the result.
    place: tuple[str, str, str]
    rule: str
    value: int | str
    explanation: str


@dataclass(frozen=True)
class Acceptance:
    """A line of accepted.txt."""

    line: str
    place: tuple[str, str, str]
    rule: str
    value: int | str
    reason: str

    def concerns(self, finding):
        return (self.place, self.rule) == (finding.place, finding.rule)

    def accepts(self, finding):
        return self.concerns(finding) and (finding.value <= self.value if self.rule in (WORSE, GROWS) else finding.value == self.value)


@dataclass
class Verdict:
    # Each with the line that accepts it, or None.
    findings: dict[Finding, Acceptance | None]
    stale: list[Acceptance]

    def passes(self):
        return all(self.findings.values()) and not self.stale


def judge(lives, old, new, accepted):
    """`old` and `new` have results by life and size."""
    findings = [finding for name, sizes in new.items() for size in sizes for finding in findings_of(lives[name], size, old.get(name, {}), sizes)]

    def is_stale(line):
        life, size, name = line.place
        # A warning need not come in every run.
        return line.rule != LOGS and name in new.get(life, {}).get(size, {}) and not any(map(line.concerns, findings))

    return Verdict({it: next((line for line in accepted if line.accepts(it)), None) for it in findings}, list(filter(is_stale, accepted)))


def findings_of(life, size, old, new):
    before = old.get(size, {})
    for name, value in new[size].items():
        place = (life.name, size, name)
        if name == END and value != COMPLETE:
            yield Finding(place, FAILS, value, value)
        elif name == WARNINGS:
            yield from (Finding(place, LOGS, it, f"new: {it}") for it in value if it not in before.get(name, ()))
        elif name not in before:
            # Where the earlier life has failed, its end differs already.
            if before.get(END, COMPLETE) == COMPLETE:
                yield Finding(place, FAILS, value, "there is no earlier result: record the counts anew")
        elif isinstance(value, str):
            if value != before[name]:
                yield Finding(place, BECOMES, value, f"was '{before[name]}', is '{value}'")
        elif exceeds(life.count(name), value, before[name]):
            yield Finding(place, WORSE, value, f"was {before[name]}, is {value}")
        if isinstance(value, int) and size != USUAL and name in new[USUAL]:
            count, usual = life.count(name), new[USUAL][name]
            may_grow = size in count.grows_with
            if exceeds(count, value, usual * (FACTOR if may_grow else 1)):
                rule = "grows faster than" if may_grow else "must not grow with"
                yield Finding(place, GROWS, value, f"{rule} the {size}: {usual} at the usual size, {value} at {FACTOR} times that")


def exceeds(count, value, expected):
    return value > max(expected * count.tolerance, expected + count.margin)


def parse_accepted(text, lives):
    """Raises ValueError for a line that could never accept anything, or has no reason."""
    accepted = []
    for line in text.splitlines():
        if not line.strip() or line.startswith("#"):
            continue
        fields = [field.strip() for field in line.split(" | ")]
        if len(fields) != 5 or not all(fields) or not (rule := RULE.fullmatch(fields[3])):
            raise ValueError(f"expected 'LIFE | SIZE | RESULT | RULE | REASON', found '{line}'")
        life, size, name, _, reason = fields
        if life not in lives or size not in lives[life].sizes(is_quick=False) or (rule[1] and name not in [it.name for it in lives[life].counts]):
            raise ValueError(f"no life has the size and the count in '{line}'")
        accepted.append(Acceptance(line, (life, size, name), rule[1] or rule[3], int(rule[2]) if rule[1] else rule[4], reason))
    return accepted


def after_release(text, lives):
    """accepted.txt without the differences from the release before. Growth does not depend on a release, so those lines stay."""
    dropped = {it.line for it in parse_accepted(text, lives) if it.rule != GROWS}
    return "".join(f"{line}\n" for line in text.splitlines() if line not in dropped)
