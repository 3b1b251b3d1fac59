#!/usr/bin/env python3
"""Shows that checker.py finds each anomaly that is planted for it, and nothing in histories that are strictly serialisable.

usage: checker_test.py      exit 1 when a fault goes unnoticed, or is seen where none is
"""
import itertools
import random
import sys

from checker import FAILED, OK, PROVISIONAL, ROLLED_BACK, UNCONFIRMED, UNKNOWN, Transaction, check, of_program, read_at_once


def t(begin, end, *facts, outcome=OK, connection=None):
    return Transaction("test", begin, end, outcome, list(facts), connection=connection)


APPEND_1, APPEND_2 = t(0, 1, ("append", "a", 1)), t(2, 3, ("append", "a", 2))

# What users would suffer, the kind that must be told, the history.
ANOMALIES = [
    ("stale read", "cycle", [APPEND_1, APPEND_2, t(4, 5, ("list", "a", (1,)))]),
    ("a value from the future", "cycle", [t(0, 1, ("list", "a", (1,))), t(2, 3, ("append", "a", 1))]),
    ("lost append", "cycle", [APPEND_1, t(4, 5, ("list", "a", ()))]),
    ("lost by all but the first reader", "two orders", [APPEND_1, t(2, 3, ("list", "a", (1,))), t(4, 5, ("append", "a", 2)), t(6, 7, ("list", "a", (2,)))]),
    ("two orders", "two orders", [t(0, 9, ("append", "a", 1)), t(0, 9, ("append", "a", 2)), t(0, 9, ("list", "a", (1, 2))), t(0, 9, ("list", "a", (2, 1)))]),
    ("done twice", "written twice", [APPEND_1, t(2, 3, ("list", "a", (1, 1)))]),
    ("refused, but done", "aborted read", [t(0, 1, ("append", "a", 1), outcome=FAILED), t(2, 3, ("list", "a", (1,)))]),
    ("rolled back, but seen", "aborted read", [t(0, 4, ("add", "s", 1), outcome=ROLLED_BACK), t(2, 3, ("set", "s", frozenset([1])))]),
    ("half a transaction", "cycle", [t(0, 9, ("append", "a", 1), ("append", "b", 2)), t(0, 9, ("list", "a", (1,)), ("list", "b", ()))]),
    ("half of one whose outcome is unknown", "cycle",
     [t(0, 1, ("append", "a", 1), ("add", "s", 2), outcome=UNKNOWN), t(2, 3, ("list", "a", (1,)), ("set", "s", frozenset()))]),
    ("between two statements of one", "cycle", [t(0, 9, ("append", "a", 1), ("append", "a", 2)), t(0, 9, ("list", "a", (1,)))]),
    ("write skew", "cycle", [t(0, 9, ("list", "a", ()), ("append", "b", 1)), t(0, 9, ("list", "b", ()), ("append", "a", 2))]),
    ("writes in two orders", "cycle", [t(0, 9, ("append", "a", 1), ("append", "b", 2)), t(0, 9, ("append", "a", 3), ("append", "b", 4)),
                                       t(0, 9, ("list", "a", (1, 3)), ("list", "b", (4, 2)))]),
    ("two holders of one lease", "one version, two values", [t(0, 1, ("write", "r", 1, 5)), t(0, 1, ("write", "r", 1, 6))]),
    ("an old register", "cycle", [t(0, 1, ("write", "r", 1, 5)), t(2, 3, ("read", "r", 0, 0))]),
    ("a lost register, read back", "cycle", [t(0, 1, ("write", "r", 1, 5)), t(2, 3, ("read", "r", 1, 5)), t(4, 5, ("read", "r", 0, 0))]),
    ("a register from nowhere", "from nowhere", [t(0, 1, ("read", "r", 1, 5))]),
    ("an element from nowhere", "from nowhere", [t(0, 1, ("set", "s", frozenset([5])))]),
    ("an element that vanished", "cycle", [t(0, 1, ("add", "s", 5)), t(2, 3, ("set", "s", frozenset()))]),
    ("long fork", "cycle", [t(0, 9, ("append", "a", 1)), t(0, 9, ("append", "b", 2)), t(0, 9, ("list", "a", (1,)), ("list", "b", ())),
                            t(0, 9, ("list", "a", ()), ("list", "b", (2,)))]),
    ("own write not seen", "own writes", [t(0, 1, ("append", "a", 1), ("list", "a", ()))]),
    ("a follower that goes back in time", "cycle",
     [APPEND_1, t(4, 5, ("list", "a", (1,)), connection=1), t(6, 7, ("list", "a", ()), connection=1)]),
    ("half a transaction on a follower", "cycle", [t(0, 1, ("append", "a", 1), ("append", "b", 2)), t(2, 3, ("list", "a", (1,)), ("list", "b", ()), connection=1)]),
    ("old rows in a transaction that was rolled back", "cycle", [APPEND_1, t(2, 3, ("list", "a", ()), outcome=ROLLED_BACK)]),
]


# Answered at time 3: a list with what a predecessor has appended, which is lost with its leader.
LOST, READS_LOST = t(0, 9, ("append", "a", 1), outcome=FAILED), (False, [("list", "a", (1,))], 3)
WRITES_B, READS_OLD = (True, [("append", "b", 2)], 3), (False, [("list", "a", ())], 3)
DUPLICATE, NO_DUPLICATE, COUNTS_LOST = (True, [("present", "a", 1)], 3), (True, [("absent", "a", 1)], 3), (True, [("read", "r", 1, 5)], 3)
LOST_REGISTER, LATE = t(0, 9, ("write", "r", 1, 5), outcome=FAILED), [t(0, 9, ("append", "a", 1)), t(4, 5, ("list", "a", ()))]
# The case, whether it is wrong, BEGIN IMMEDIATE, the node's excuse, the statements, the outcome, the others.
ENDS = [
    ("a lost row after BEGIN IMMEDIATE", True, True, None, [READS_LOST], FAILED, [LOST]),
    ("a lost row after a write", True, False, None, [WRITES_B, READS_LOST], UNKNOWN, [LOST]),
    ("a duplicate of a lost row", True, False, None, [DUPLICATE], FAILED, [LOST]),
    ("the same, after a write of that key", True, False, None, [(True, [("append", "a", 2)], 3), DUPLICATE], FAILED, [LOST]),
    ("a duplicate of a committed row", False, False, None, [DUPLICATE], FAILED, [APPEND_1]),
    ("no duplicate of a committed row", True, False, None, [NO_DUPLICATE], FAILED, [APPEND_1]),
    ("a write has counted a lost row", False, False, None, [COUNTS_LOST], FAILED, [LOST_REGISTER]),
    ("the same, but ROLLBACK succeeds", True, False, None, [COUNTS_LOST], ROLLED_BACK, [LOST_REGISTER]),
    ("old rows under the write lock of a deposed leader", True, True, None, [READS_OLD], FAILED, [APPEND_1]),
    ("the same, unconfirmed", False, True, UNCONFIRMED, [READS_OLD], FAILED, [APPEND_1]),
    ("the same, but COMMIT succeeds", True, True, UNCONFIRMED, [READS_OLD], OK, [APPEND_1]),
    ("unconfirmed, but not committed either", True, True, UNCONFIRMED, [WRITES_B, READS_LOST], FAILED, [LOST]),
    ("provisional after BEGIN IMMEDIATE", False, True, PROVISIONAL, [READS_LOST], FAILED, [LOST]),
    ("provisional after a write", False, False, PROVISIONAL, [WRITES_B, READS_LOST], UNKNOWN, [LOST]),
    ("a provisional duplicate", False, False, PROVISIONAL, [DUPLICATE], FAILED, [LOST]),
    ("provisional, but COMMIT succeeds", True, True, PROVISIONAL, [READS_LOST], OK, [LOST]),
    ("provisional, but ROLLBACK succeeds", True, False, PROVISIONAL, [WRITES_B, READS_LOST], ROLLED_BACK, [LOST]),
    ("never asked to write", True, False, PROVISIONAL, [READS_LOST], FAILED, [LOST]),
    ("read before it asked to write", True, False, PROVISIONAL, [READS_LOST, WRITES_B], UNKNOWN, [LOST]),
    ("its own write is no aborted read", False, True, None, [WRITES_B, (False, [("list", "b", (2,))], 3)], FAILED, []),
    ("old rows before a lost connection", True, False, PROVISIONAL, [READS_OLD], UNKNOWN, [APPEND_1]),
    ("rows that are committed only later", True, True, None, [READS_LOST], OK, LATE),
    ("the same, before it asks to write", True, False, PROVISIONAL, [READS_LOST], OK, LATE),
    ("the same, provisional", False, True, PROVISIONAL, [READS_LOST], OK, LATE),
]


def misjudged_ends():
    """Transactions from time 2 to 8, written down as clients do it."""
    for name, is_wrong, immediate, excuse, statements, outcome, others in ENDS:
        began, answered, facts = read_at_once(statements, 2, immediate, excuse)
        history = [*others, t(2, 8, *(fact for _, told, _ in statements for fact in told), outcome=outcome)]
        wrong = check(history + ([t(began, answered, *facts)] if facts else []))
        if bool(wrong) != is_wrong:
            yield f"{name}: expected {'a fault' if is_wrong else 'nothing'}, told {wrong or 'nothing'}"


PRESENT, ABSENT, IN_DOUBT = ("present", "a", 1), ("absent", "a", 1), t(0, 1, ("append", "a", 1), outcome=UNKNOWN)
# What a program learns from time 2 to 3: the case, the kind that must be told if the fact counts, the fact, the others.
REVEALED = [
    ("duplicate of a refused row", "aborted read", PRESENT, [LOST]),
    ("duplicate of a row in doubt that is lost", "cycle", PRESENT, [IN_DOUBT, t(4, 5, ("list", "a", ()))]),
    ("duplicate of a row that commits only later", "cycle", PRESENT, [IN_DOUBT, t(4, 5, ABSENT), t(6, 7, ("list", "a", (1,)))]),
    ("duplicate of a row from the future", "cycle", PRESENT, [t(4, 5, ("append", "a", 1))]),
    ("duplicate of no row", "from nowhere", PRESENT, []),
    ("duplicate of a row in doubt that is kept", None, PRESENT, [IN_DOUBT, t(4, 5, ("list", "a", (1,)))]),
    ("no duplicate of a committed row", "cycle", ABSENT, [APPEND_1]),
    ("no duplicate of a row that commits later", None, ABSENT, [IN_DOUBT, t(4, 5, PRESENT)]),
    ("no duplicate of a rolled-back row", None, ABSENT, [t(0, 1, ("append", "a", 1), outcome=ROLLED_BACK)]),
    ("a refused row", "aborted read", ("list", "a", (1,)), [LOST]),
    ("old rows", "cycle", ("list", "a", ()), [APPEND_1]),
]


def misjudged_programs():
    for (name, kind, fact, others), outcome, provisional in itertools.product(REVEALED, (OK, FAILED, UNKNOWN, ROLLED_BACK), (False, True)):
        told = {wrong[0] for wrong in check(others + of_program("test", 2, 3, outcome, [fact], [("append", "b", 2)], provisional))}
        expected = {kind} if kind and (outcome == OK or not provisional) else set()
        if told != expected:
            yield f"{name} ({outcome}, {provisional=}): expected {expected or 'nothing'}, told {told or 'nothing'}"


def sound(seed):
    """A history with each transaction done at one moment of its time; where the outcome is unknown or a failure, clients are told so."""
    choice, now, lists, registers, sets, history = random.Random(seed), 0.0, {}, {}, {}, []
    for value in range(1, 400):
        now += choice.random()
        facts, state = [], ({k: list(v) for k, v in lists.items()}, dict(registers), {k: set(v) for k, v in sets.items()})
        for part in range(choice.randint(1, 4)):
            key, new = choice.randrange(3), value * 10 + part
            kind = choice.choice(("append", "list", "write", "read", "add", "set"))
            if kind == "append":
                state[0].setdefault(key, []).append(new)
                facts.append((kind, f"l{key}", new))
            elif kind == "list":
                facts.append((kind, f"l{key}", tuple(state[0].get(key, ()))))
            elif kind == "write":
                state[1][key] = state[1].get(key, (0, 0))[0] + 1, new
                facts.append((kind, f"r{key}", choice.choice((None, state[1][key][0])), new))
            elif kind == "read":
                facts.append((kind, f"r{key}", *state[1].get(key, (0, 0))))
            elif kind == "add":
                state[2].setdefault(key, set()).add(new)
                facts.append((kind, f"s{key}", new))
            else:
                facts.append((kind, f"s{key}", frozenset(state[2].get(key, ()))))
        outcome = choice.choice((OK, OK, OK, OK, FAILED, UNKNOWN, ROLLED_BACK))
        if outcome == OK or outcome == UNKNOWN and choice.random() < 0.5:
            lists, registers, sets = state
        history.append(Transaction("test", now - choice.expovariate(0.3), now + choice.expovariate(0.3), outcome, facts))
    choice.shuffle(history)
    return history


def main():
    missed = [*misjudged_ends(), *misjudged_programs()]
    for name, kind, history in ANOMALIES:
        told = {wrong[0] for wrong in check(history)}
        if kind not in told:
            missed.append(f"{name}: expected {kind}, told {told or 'nothing'}")
    if check([APPEND_1, t(0.5, 5, ("list", "a", ()), connection=1), t(0.7, 7, ("list", "a", (1,)), connection=1)]):
        missed.append("old rows where they are allowed")
    for seed in range(40):
        wrong = check(sound(seed))
        if wrong:
            missed.append(f"a sound history (seed {seed}) is told to be wrong: {wrong[0]}")
    for line in missed:
        print(f"checker_test: {line}")
    print(f"checker_test: {'FAILED' if missed else 'ok'}, {len(ANOMALIES)} anomalies, {len(ENDS)} ends of transactions,"
          f" {len(REVEALED)} rows and errors of programs, 40 sound histories")
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
