"""Each rule of checks.py finds the violation that is planted for it, and sound captures pass."""

import json
import struct

import pytest
from interop.mixed import checks
from interop.mixed.checks import peer_tap

pytestmark = pytest.mark.shipped

ECHO = 7 << 32 | 0xbeef << 16 | 1 << 12
PROMISED, RELEASED = 1 << 8, 1 << 9
VOTERS = [(1, "n1", "voter"), (2, "n2", "voter"), (3, "n3", "voter")]


def opening(source, address):
    text = address.encode() + b"\0"
    text += bytes(-len(text) % 8)
    return (struct.pack("<QIBBHQ", 1, 1 + len(text) // 8, 11, 0, 0, source) + text).hex()


class Capture:
    """Servers 1 (ours), 2 and 3 (1.18.7), each with a connection to each other one."""

    def __init__(self):
        self.t, self.conn, self.records = 1000.0, 0, []
        for node, library in ((1, "ours"), (2, "sid"), (3, "sid")):
            self.event("start", node=node, library=library)
        for source in (1, 2, 3):
            for to in (1, 2, 3):
                if source != to:
                    self.connect(source, to)

    def event(self, what, **fields):
        self.t += 0.01
        self.records.append(dict(event=what, t=self.t, **fields))

    def connect(self, source, to):
        self.conn += 1
        address = f"127.0.0.1:{source}"
        self.event("connect", source=source, to=to, conn=self.conn, address=address, opening=opening(source, address))

    def say(self, kind, source, to, header, type, **fields):
        self.t += 0.01
        conn = max(r["conn"] for r in self.records if r.get("event") == "connect" and (r["source"], r["to"]) == (source, to))
        record = dict(kind=kind, source=source, to=to, conn=conn, header=header, type=type, t=self.t, came=self.t, went=self.t + 0.001)
        record.update(fields)
        self.records.append(record)

    def ask(self, source, to, term, flags=0):
        self.say("request_vote", source, to, 40, 3, term=term, flags=flags)

    def vote(self, source, to, term, granted=1, flags=0):
        self.say("request_vote_result", source, to, 24, 4, term=term, vote_granted=granted, flags=flags)

    def append(self, source, to, term, prev, prev_term, commit, entries):
        self.say("append_entries", source, to, 48 + 16 * len(entries), 1, term=term, prev_log_index=prev, prev_log_term=prev_term,
                 leader_commit=commit, n_entries=len(entries), entries=entries)

    def result(self, source, to, term, last, rejected=0):
        self.say("append_entries_result", source, to, 32, 2, term=term, rejected=rejected, last_log_index=last)

    def find(self, kind, nth=0):
        return [r for r in self.records if r.get("kind") == kind][nth]


def sound():
    """Server 1 is elected in term 2, writes, and commits."""
    capture = Capture()
    capture.ask(1, 2, 2)
    capture.vote(2, 1, 2)
    capture.ask(1, 3, 2)
    capture.vote(3, 1, 2)
    for to in (2, 3):
        capture.append(1, to, 2, 0, 0, 0, [[1, "change", 64, VOTERS], [2, "barrier", 8, "00"], [2, "command", 8, "aa"]])
        capture.result(to, 1, 2, 3)
    for to in (2, 3):
        capture.append(1, to, 2, 3, 2, 3, [])
        capture.result(to, 1, 2, 3)
    capture.say("install_snapshot", 1, 3, 48 + 64, 5, term=2, last_index=3, last_term=2, conf_index=1, conf_size=64)
    capture.say("timeout_now", 1, 2, 24, 6, term=2, last_log_index=3, last_log_term=2)
    return capture


def alone():
    """Server 1 becomes the sole voter, commits by itself, and tells the others later."""
    capture = sound()
    capture.append(1, 2, 2, 5, 2, 5, [])
    capture.append(1, 2, 2, 3, 2, 5, [[2, "change", 40, VOTERS[:1]], [2, "command", 8, "bb"]])
    return capture


def partial(features, commit=1):
    """Server 2 answers with these features, and gets an append that ends in an older term."""
    capture = sound()
    capture.find("append_entries_result").update(features=features)
    capture.append(1, 2, 2, 1, 1, commit, [])
    return capture


def test_tags_and_echoes_are_decoded_as_they_were_sent():
    fields = dict(promise_ms=0, promised=False, released=False, check=0xbeef, stamp=7)
    for word, tag, echo in [(0, None, None), (1, None, None), (checks.EXACT, None, None), (ECHO ^ 3 << 12, None, None),
                            (ECHO | RELEASED, dict(fields, released=True), dict(fields, released=True)),
                            (ECHO | PROMISED, dict(fields, promised=True), dict(fields, promised=True)),
                            (ECHO | PROMISED | 250, dict(fields, promised=True, promise_ms=1000), None)]:
        append, _, _ = peer_tap.decode_header(1, struct.pack("<6Q", 2, 3, 2, 3, 0, word))
        result, _, _ = peer_tap.decode_header(2, struct.pack("<4Q", 2, 0, 3, word))
        assert (append.get("tag"), result.get("echo")) == (tag, echo), hex(word)


def planted():
    """Rule and capture, one for each."""
    def of(change):
        capture = sound()
        change(capture)
        return capture

    def opening_bytes(c):
        c.records[3]["opening"] = c.records[3]["opening"][:-2] + "01"

    def again(c):
        # The same connection pair, made anew; the leader of the day dies and another one is elected properly.
        c.ask(2, 3, 3)
        c.vote(3, 2, 3)
        c.ask(2, 1, 3)
        c.vote(1, 2, 3)
        c.append(2, 3, 3, 3, 2, 3, [[3, "barrier", 8, "00"]])

    yield "W1", of(opening_bytes)
    yield "W1", of(lambda c: c.event("backtalk", source=2, to=1, conn=1, hex="00"))
    yield "W2", of(lambda c: c.find("append_entries_result").update(header=24))
    yield "W2", of(lambda c: c.find("request_vote").update(header=32))
    yield "W2", of(lambda c: c.find("append_entries").update(header=49))
    yield "W2", of(lambda c: c.find("install_snapshot").update(header=56 + 64))
    yield "W2", of(lambda c: c.find("timeout_now").update(type=6 | 1 << 16))
    yield "W2", of(lambda c: c.event("undecodable", source=1, to=2, conn=1, hex="ff"))
    yield "W3", of(lambda c: c.append(1, 2, 2, 3, 2, 3, [[2, "command", 9, "bb"]]))
    yield "W4", of(lambda c: c.append(2, 3, 2, 3, 2, 3, []))
    yield "W5", of(lambda c: c.find("append_entries", 1)["entries"][2].__setitem__(3, "bb"))
    yield "W6", of(lambda c: c.append(1, 2, 2, 1, 1, 0, []))
    yield "W6", of(lambda c: (c.find("append_entries_result").update(features=checks.EXACT), c.append(1, 2, 2, 1, 1, 3, [])))
    yield "W6", partial(ECHO, commit=3)
    yield "W6", partial(ECHO | 1)
    yield "W6", partial(ECHO ^ 3 << 12)
    yield "W7", of(lambda c: c.result(2, 1, 2, 4))
    yield "W8", of(lambda c: (c.ask(3, 2, 2), c.vote(2, 3, 2)))
    yield "W9", of(lambda c: (again(c), c.result(3, 1, 2, 3), c.result(3, 1, 3, 3), c.result(3, 1, 2, 3)))
    yield "W10", of(lambda c: (c.ask(1, 2, 3, 2), setattr(c, "t", c.t + 30), c.event("rule", rule=[])))
    yield "W11", of(lambda c: c.append(1, 2, 2, 3, 2, 2, []))
    yield "W12", of(lambda c: c.append(1, 2, 2, 3, 2, 4, []))


def violated_rules(capture, folder):
    (folder / "capture").write_text("".join(json.dumps(record) + "\n" for record in capture.records))
    return {text.split()[0] for text in checks.check(folder / "capture")[0]}


def test_sound_captures_pass(folder):
    for capture in (sound(), alone(), *map(partial, (checks.EXACT, ECHO, ECHO | PROMISED, ECHO | RELEASED))):
        assert not violated_rules(capture, folder)


def test_each_planted_violation_breaks_its_rule_alone(folder):
    assert [violated_rules(capture, folder) for _, capture in planted()] == [{rule} for rule, _ in planted()]
    assert {rule for rule, _ in planted()} == {f"W{number}" for number in range(1, 13)}
