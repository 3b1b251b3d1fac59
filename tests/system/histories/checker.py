"""Whether a history of transactions is strictly serialisable: as if each had run alone, at some moment between its begin and its end.

What transactions did is told in facts about keys, each with a history of its own:
  ("append", key, value)  ("list", key, values)              lists that only grow; a read shows all of it
  ("write", key, version, value)  ("read", key, version, value)     registers that count their versions; None: not known
  ("add", key, value)     ("set", key, values)               sets that only grow
  ("present", key, value) ("absent", key, value)     whether a list or set has another transaction's value, as a constraint's error reveals
Every value is written once for each key. Who read or wrote before whom follows from that, and makes a graph, with an edge also from each
transaction that had ended to those that began later. A cycle in it is a history that no order explains. Elle works like this.

What a transaction has read counts if its COMMIT or ROLLBACK succeeded. Nearly all of it counts at once, too: see `read_at_once`.
Programs on the VFS have other rules: see `of_program`.
"""
import bisect
import collections
import math

OK, FAILED, UNKNOWN, ROLLED_BACK = "ok", "failed", "unknown", "rolled back"


class Transaction:
    """`end` is infinite where the outcome is not known: it may be done at any time later. `connection`: what is read there may be old, but
    never older than what the same connection has read before."""
    __slots__ = ("client", "begin", "end", "outcome", "facts", "note", "connection")

    def __init__(self, client, begin, end, outcome, facts, note="", connection=None):
        self.client, self.begin, self.outcome, self.facts, self.note, self.connection = client, begin, outcome, facts, note, connection
        self.end = math.inf if outcome == UNKNOWN or connection else end

    def __str__(self):
        what = " ".join(shorten(fact) for fact in self.facts)
        return f"client {self.client} {self.begin:.4f} to {self.end:.4f} s, {self.outcome}{', ' + self.note if self.note else ''}: {what}"


def shorten(fact):
    last = fact[-1]
    if isinstance(last, (tuple, frozenset)):
        known = sorted(last) if isinstance(last, frozenset) else list(last)
        last = f"[{len(known)}: ..{' '.join(map(str, known[-6:]))}]"
    return f"{fact[0]}({', '.join(map(str, fact[1:-1]))}, {last})"


WRITES, READS = ("append", "write", "add"), ("list", "read", "set", "present")
ERRORS = ("present", "absent")
UNCONFIRMED, PROVISIONAL = "unconfirmed", "provisional"


def read_at_once(statements, began, immediate, excuse=None):
    """What a transaction has read that is a fact however it ends, as a transaction of its own: (begin, end, facts).

    Those are the rows of its queries, its errors, and that no row has changed. What a write that changed rows tells counts only with the end.
    That transaction ends with the first such answer, since later statements read the same version; or with the first one after a write, which
    may have moved the transaction to a newer version on which its reads hold. `statements`: (whether it asks to write, its facts,
    when it was answered) in order.

    Nodes on other libraries may have an `excuse` once the transaction has asked to write, by BEGIN IMMEDIATE (`immediate`) or by a statement:
    they answer from committed data of any age (UNCONFIRMED), or from what may never be committed (PROVISIONAL)."""
    facts, first, asked, written, may_move = [], None, immediate, set(), False
    for writes, told, answered in statements:
        asked |= writes
        if asked and excuse == PROVISIONAL:
            break
        written.update(fact[1] for fact in told if fact[0] in WRITES)
        if not writes or any(fact[0] in ERRORS for fact in told):
            facts += [fact for fact in told if fact[0] in ERRORS or fact[1] not in written]
            if first is None:
                began, first, may_move = -math.inf if asked and excuse else began, answered, not asked
            elif asked and may_move:
                first, may_move = answered, False
    return began, first, facts


def of_program(client, begin, end, outcome, reads, writes, provisional, connection=None):
    """The transactions that stand for one of a program on the VFS, whose `reads` came before its `writes`.

    Its rows and errors are true however it ends. With `provisional`, they are true only if it commits."""
    if outcome == OK:
        return [Transaction(client, begin, end, OK, reads + writes, connection=connection)]
    revealed = [Transaction(client, begin, end, OK, reads, f"reads of one that ended as {outcome}", connection)] if reads and not provisional else []
    return [*revealed, Transaction(client, begin, end, outcome, writes)]


class Checker:
    def __init__(self, history):
        self.history, self.wrong = history, []
        self.after = [[] for _ in history]     # edges: (transaction, why)
        self.writer = {}                       # (key, value): transaction
        self.order = collections.defaultdict(dict)   # key: {position: value}
        self.seen = set()
        self.present = set()                   # revealed by errors, which tell no position
        self.check()

    def fail(self, kind, text, *which):
        self.wrong.append((kind, text, sorted(set(which))))

    def check(self):
        for at, transaction in enumerate(self.history):
            for fact in transaction.facts:
                if fact[0] in WRITES:
                    self.writer[fact[1], fact[-1]] = at
        self.observe()
        self.committed = [self.is_committed(at) for at in range(len(self.history))]
        for (key, value), at in self.writer.items():
            if self.is_revealed(key, value) and not self.committed[at]:
                self.fail("aborted read", f"{value} of {key} is there, though its transaction {self.history[at].outcome}", at, self.seen_by(key, value))
        self.versions()
        self.sets()
        self.errors()
        self.cycles()

    def is_committed(self, at):
        transaction = self.history[at]
        if transaction.outcome != UNKNOWN:
            return transaction.outcome == OK
        return any(fact[0] in WRITES and self.is_revealed(fact[1], fact[-1]) for fact in transaction.facts)

    def is_revealed(self, key, value):
        return (key, value) in self.seen or (key, value) in self.present

    def seen_by(self, key, value):
        def shows(fact):
            return fact[0] in READS and fact[1] == key and (value == fact[-1] if fact[0] in ("read", "present") else value in fact[-1])

        return next(at for at, transaction in enumerate(self.history)
                    if at != self.writer.get((key, value)) and self.reads(at) and any(shows(fact) for fact in transaction.facts))

    def reads(self, at):
        """Whether what this transaction read was confirmed: its end was."""
        return self.history[at].outcome in (OK, ROLLED_BACK)

    def observe(self):
        """The order of values of each list and register, and each read as a position in it."""
        self.positions, lists = [[] for _ in self.history], collections.defaultdict(list)
        for at, transaction in enumerate(self.history):
            own = collections.defaultdict(list)
            for fact in transaction.facts:
                kind, key = fact[0], fact[1]
                if kind in WRITES:
                    own[key].append(fact[-1])
                elif not self.reads(at):
                    continue
                elif kind == "list":
                    mine = own[key]
                    values = fact[2][:len(fact[2]) - len(mine)]
                    if list(fact[2][len(values):]) != mine:
                        self.fail("own writes", f"{key} does not end in {mine}: {fact[2][-6:]}", at)
                    lists[key].append((values, at))
                    self.positions[at].append((key, len(values)))
                elif kind == "read" and own[key]:
                    if fact[3] != own[key][-1]:
                        self.fail("own writes", f"{key} is {fact[3]}, not {own[key][-1]}", at)
                elif kind == "read":
                    self.place(key, fact[2], fact[3], at)
                    self.seen.add((key, fact[3]))
                    self.positions[at].append((key, fact[2]))
                elif kind == "present":
                    self.present.add((key, fact[2]))
                elif kind == "set":
                    self.seen.update((key, value) for value in fact[2] if value not in own[key])
        for key, reads in lists.items():
            longest, by = max(reads, key=lambda read: len(read[0]))
            for values, at in reads:
                if longest[:len(values)] != values:
                    self.fail("two orders", f"{key} is {values[-6:]} and {longest[:len(values)][-6:]}", at, by)
            if len(set(longest)) != len(longest):
                self.fail("written twice", f"{key}: {[value for value, n in collections.Counter(longest).items() if n > 1]}", by)
            self.order[key] = dict(enumerate(longest, 1))
            self.seen.update((key, value) for value in longest)

    def place(self, key, version, value, at):
        there = self.order[key].setdefault(version, value)
        if there != value:
            self.fail("one version, two values", f"version {version} of {key} is {there} and {value}", at,
                      self.writer.get((key, there), at), self.writer.get((key, value), at))

    def versions(self):
        """Edges between those who wrote and read lists and registers."""
        unseen = collections.defaultdict(list)
        for at, transaction in enumerate(self.history):
            if self.committed[at]:
                for fact in transaction.facts:
                    if fact[0] == "write" and fact[2] is not None:
                        self.place(fact[1], fact[2], fact[3], at)
                    elif fact[0] == "append" and (fact[1], fact[2]) not in self.seen:
                        unseen[fact[1]].append(at)
        sorted_order = {}
        for key in self.order.keys() | unseen.keys():
            order = self.order.get(key, {})
            places = sorted_order[key] = [place for place in sorted(order) if (key, order[place]) in self.writer]
            for value in set(order.values()) - {order[place] for place in places}:
                if value != 0:
                    self.fail("from nowhere", f"{value} of {key} was never written")
            for one, two in zip(places, places[1:]):
                self.edge(self.writer[key, order[one]], self.writer[key, order[two]], f"wrote {key} before")
            for at in unseen[key]:
                if places:
                    self.edge(self.writer[key, order[places[-1]]], at, f"wrote {key} before")
        for at, reads in enumerate(self.positions):
            for key, position in reads:
                order, places = self.order.get(key, {}), sorted_order.get(key, [])
                if (key, order.get(position)) in self.writer:
                    self.edge(self.writer[key, order[position]], at, f"wrote what of {key} was read by")
                next_place = bisect.bisect_right(places, position)
                if next_place < len(places):
                    self.edge(at, self.writer[key, order[places[next_place]]], f"read {key} without what was written by")
                else:
                    for other in unseen.get(key, ()):
                        self.edge(at, other, f"read {key} without what was written by")

    def sets(self):
        added = collections.defaultdict(dict)
        for at, transaction in enumerate(self.history):
            if self.committed[at]:
                for fact in transaction.facts:
                    if fact[0] == "add":
                        added[fact[1]][fact[2]] = at
        for at, transaction in enumerate(self.history):
            own = set()
            for fact in transaction.facts if self.reads(at) else ():
                if fact[0] == "add":
                    own.add((fact[1], fact[2]))
                elif fact[0] == "set":
                    if strangers := [value for value in fact[2] if (fact[1], value) not in self.writer]:
                        self.fail("from nowhere", f"{strangers} of {fact[1]} were never added", at)
                    for value, by in added[fact[1]].items():
                        if by == at:
                            if (value in fact[2]) != ((fact[1], value) in own):
                                self.fail("own writes", f"{value} of {fact[1]}", at)
                        elif value in fact[2]:
                            self.edge(by, at, f"added to {fact[1]} what was read by")
                        else:
                            self.edge(at, by, f"read {fact[1]} without what was added by")

    def errors(self):
        """Edges between those who appended a value and those who found it present or absent."""
        for at, transaction in enumerate(self.history):
            for kind, key, value in (fact for fact in transaction.facts if fact[0] in ERRORS and self.reads(at)):
                by = self.writer.get((key, value))
                if by is None:
                    if kind == "present":
                        self.fail("from nowhere", f"{value} of {key} was never written", at)
                elif kind == "present":
                    self.edge(by, at, f"wrote what of {key} was a duplicate for")
                elif self.committed[by]:
                    self.edge(at, by, f"found no duplicate in {key} of what was written by")

    def edge(self, one, two, why):
        if one != two:
            self.after[one].append((two, why))

    def cycles(self):
        """Looks for cycles with the order in time. A chain of moments stands for it: who ended leads to the moment, a moment to who begins later."""
        last = {}
        for at, transaction in enumerate(self.history):
            if transaction.connection and self.reads(at):
                if transaction.connection in last:
                    self.edge(last[transaction.connection], at, "was answered on one connection before")
                last[transaction.connection] = at
        ends = sorted((t.end, at) for at, t in enumerate(self.history) if t.end < math.inf and (self.reads(at) or self.committed[at]))
        times, count = [end for end, _ in ends], len(self.history)
        graph = self.after + [[] for _ in ends]
        for moment, (_, at) in enumerate(ends):
            graph[at].append((count + moment, "ended before the begin of"))
            if moment:
                graph[count + moment - 1].append((count + moment, ""))
        for at, transaction in enumerate(self.history):
            moment = bisect.bisect_left(times, transaction.begin) - 1
            if moment >= 0 and (self.reads(at) or self.committed[at]):
                graph[count + moment].append((at, ""))
        for part in strongly_connected(graph):
            cycle = shortest_cycle(graph, part, count)
            steps = [(at, why) for at, why in cycle if at < count]
            self.fail("cycle", ", ".join(f"#{at} {why}" for at, why in steps) + f" #{steps[0][0]}", *(at for at, _ in steps))


def strongly_connected(graph):
    """The parts in which each leads to each other, of more than one (Tarjan)."""
    index, low, stack, on_stack, found = {}, {}, [], set(), []
    for root in range(len(graph)):
        if root in index:
            continue
        work = [(root, iter(graph[root]))]
        index[root] = low[root] = len(index)
        stack.append(root)
        on_stack.add(root)
        while work:
            at, rest = work[-1]
            for to, _ in rest:
                if to not in index:
                    index[to] = low[to] = len(index)
                    stack.append(to)
                    on_stack.add(to)
                    work.append((to, iter(graph[to])))
                    break
                if to in on_stack:
                    low[at] = min(low[at], index[to])
            else:
                work.pop()
                if work:
                    low[work[-1][0]] = min(low[work[-1][0]], low[at])
                if low[at] == index[at]:
                    part = set()
                    while at not in part:
                        part.add(stack.pop())
                    on_stack -= part
                    if len(part) > 1:
                        found.append(part)
    return found


def shortest_cycle(graph, part, count):
    """[(transaction, why it leads to the next)], from some starts in the part, with as few transactions as possible."""
    best = None
    for start in sorted(at for at in part if at < count)[:200]:
        # Moments cost nothing: only transactions count.
        came, queue = {start: None}, collections.deque([start])
        while queue:
            at = queue.popleft()
            for to, why in graph[at]:
                if to == start:
                    path = [(at, why)]
                    while came[path[0][0]]:
                        path.insert(0, came[path[0][0]])
                    if best is None or weight(path, count) < weight(best, count):
                        best = path
                    queue.clear()
                    break
                if to in part and to not in came:
                    came[to] = (at, why)
                    (queue.append if to < count else queue.appendleft)(to)
    return best


def weight(path, count):
    return sum(at < count for at, _ in path)


def check(history):
    """[(kind, text, numbers of transactions)]: nothing if the history is strictly serialisable."""
    return Checker(history).wrong
