"""What is done to a cluster while clients work on it, and how it is made whole again."""
import contextlib
import random
import threading
import time

import clients
from harness import Failure
from interop.mixed.replicas import DATABASE
from interop.mixed.tapped import eventually

STANDBY, SPARE = 1, 2
CATCH_UP = 60.0
# Seconds from the kill of one of our nodes until another library may start on its directory: that one knows nothing of its promise.
DOWNGRADE_PAUSE = 1.0


class Faults:
    """Each fault is a method that returns what ends it, if something has to."""

    def __init__(self, cluster, wares, history, seed, reads="lease", other=None):
        """`reads`: lease, quorum, or mixed for one of them at each start. `other`: the library that `roll` leads from and back to."""
        self.cluster, self.wares, self.history, self.random = cluster, wares, history, random.Random(seed)
        self.log, self.marks, self.paused = [], 0, set()
        self.reads, self.other = reads, other
        # The library that the nodes are being moved to, and how often all have arrived at one.
        self.aim, self.rolls = wares.lut, 0
        for n in cluster.members:
            self.choose_reads(n)

    def choose_reads(self, n):
        reads = self.random.choice(("lease", "quorum")) if self.reads == "mixed" else self.reads
        self.cluster.environments[n] = {"LIBDQLITE_READS": reads}
        return reads

    def say(self, text):
        self.log.append(f"{time.monotonic():.4f} {text}")

    def victim(self):
        """The leader half of the time."""
        running = [n for n in self.cluster.live() if n not in self.paused]
        if not running:
            return None
        leader = self.cluster.leader_now(running) if self.random.random() < 0.5 else None
        return leader or self.random.choice(running)

    def kill(self):
        return self.end(self.cluster.kill)

    def stop(self):
        return self.end(self.shut_down)

    def is_excused(self, n):
        """Whether the node runs on a C library that is not under test. That one aborts or hangs now and then, which counts as a kill."""
        return self.cluster.host(n) is self.other and self.other.is_c

    def shut_down(self, n):
        try:
            self.cluster.stop(n, 10 if self.is_excused(n) else 30)
        except Failure as error:
            if not self.is_excused(n):
                raise
            self.say(f"{n} did not stop well: {str(error)[:80]!r}")

    def revive(self):
        """Starts the excused nodes again that have died."""
        for n in self.cluster.live():
            if self.is_excused(n) and not self.cluster[n].is_running():
                self.say(f"{n} has died")
                self.cluster.kill(n)
                self.paused.discard(n)
                self.start(n)

    def until(self, what, condition, pause=0.03):
        return eventually(what, CATCH_UP, lambda: self.revive() or condition(), pause)

    def end(self, how):
        n = self.victim()
        if n is None:
            return None
        self.say(f"{how.__name__} {n}")
        how(n)
        return lambda: self.start(n)

    def kill_all(self):
        victims = [n for n in self.cluster.live() if n not in self.paused]
        self.say(f"kill {victims}")
        for n in victims:
            self.cluster.kill(n)
        return lambda: [self.start(n) for n in self.random.sample(victims, len(victims))]

    def start(self, n, lut=None):
        if n not in self.cluster.live():
            lut = lut or self.cluster.host(n)
            self.say(f"start {n} on {lut.name}, reads by {self.choose_reads(n)}")
            self.cluster.start(n, host=lut)

    def roll(self):
        """A step of a rolling upgrade, or of the way back."""
        behind = [n for n in self.cluster.live() if n not in self.paused and self.cluster.host(n) is not self.aim]
        if behind:
            self.move(self.random.choice(behind))

    def move(self, n):
        """Stops or kills a node, and starts it on the library that is aimed at as soon as that is allowed."""
        how = self.random.choice((self.shut_down, self.cluster.kill))
        self.say(f"{how.__name__} {n}, for another library")
        how(n)
        if how == self.cluster.kill and self.aim is self.other:
            time.sleep(DOWNGRADE_PAUSE)
        self.start(n, self.aim)
        if all(self.cluster.host(member) is self.aim for member in self.cluster.members):
            self.aim, self.rolls = self.wares.lut if self.aim is self.other else self.other, self.rolls + 1

    def pause(self):
        n = self.victim()
        if n is None:
            return None
        self.say(f"pause {n}")
        self.paused.add(n)
        self.cluster.pause(n)
        return lambda: self.resume(n)

    def resume(self, n):
        if n in self.paused:
            self.paused.discard(n)
            if n in self.cluster.live():
                self.say(f"resume {n}")
                self.cluster.resume(n)

    def cut(self):
        """Links between one node and some of the others, in one direction or both; what was sent is lost, or comes late."""
        n, everyone = self.victim() or 1, list(self.cluster.members)
        others = [m for m in everyone if m != n]
        others = self.random.sample(others, self.random.choice((1, len(others), len(others))))
        how = self.random.choice(({"drop": True}, {"drop": True}, {"hold": True}, {"loss": 0.5}, {"delay": self.random.uniform(0.01, 0.5)}))
        way = self.random.choice(("to", "from", "both"))
        self.say(f"links {way} {n} and {others}: {how}")
        if way != "from":
            self.cluster.rule(others, [n], **how)
        if way != "to":
            self.cluster.rule([n], others, **how)
        return self.heal

    def heal(self):
        self.say("all links")
        self.cluster.heal()

    def slow(self):
        """Each sync of a node takes two seconds."""
        n = self.victim()
        if n is None:
            return None
        self.say(f"slow disk of {n}")
        self.cluster.slow(n, True)
        return lambda: self.cluster.slow(n, False)

    def transfer(self):
        leader = self.cluster.leader_now([n for n in self.cluster.live() if n not in self.paused])
        if leader is None:
            return
        to = self.random.choice([0, *(n for n in self.cluster.members if n != leader)])
        reply = self.cluster.ask(leader, "transfer", 3.0, id=to)
        self.say(f"transfer {leader} to {to}: {reply}")

    def change(self):
        """A member loses its vote or its place; `whole` gives it back."""
        leader = self.cluster.leader_now([n for n in self.cluster.live() if n not in self.paused])
        if leader is None:
            return
        n = self.random.choice(list(self.cluster.members))
        name, fields = self.random.choice((("remove", {}), ("assign", {"role": SPARE}), ("assign", {"role": STANDBY})))
        reply = self.cluster.ask(leader, name, 3.0, id=n, **fields)
        self.say(f"{name} {n} {fields} by {leader}: {reply}")

    def duel(self):
        """A client has a lease. Its leader is cut off, another client takes the lease from the next leader, and the first one renews it."""
        leader, patience = self.cluster.leader_id(CATCH_UP), 6 * self.cluster.election
        others = [n for n in self.cluster.live() if n != leader]
        holder, taker = (clients.Client(name, self.cluster, self.wares, self.history, name) for name in ("holder", "taker"))
        # Nothing else is under way: what waits for a majority would hold up the holder, and hide a wrong answer.
        self.wares.calm = True
        time.sleep(self.cluster.election)
        try:
            holder.go_to(leader, patience)
            self.lease(holder)
            self.cluster.cut(leader, how="hold")
            following = self.cluster.leader_id(CATCH_UP, others)
            self.say(f"duel: {leader} is cut off, {following} leads")
            taker.go_to(following, patience)
            self.lease(taker)
            begin, ends = self.random.choice(clients.BOUNDS)
            if holder.conn and clients.LEASE in holder.known:
                holder.together(begin, [holder.renew(clients.LEASE)], ends[0])
        except (OSError, EOFError) as error:
            self.say(f"duel: {error!r}")
        holder.close()
        taker.close()
        self.heal()
        self.wares.calm = False

    def strand(self, ways=("cut", "slow")):
        """The leader takes a write that it cannot commit. Transactions with the write lock ask it for that row, by a query and by a duplicate.
        If the leader is cut off, the next one writes, and the row is lost. If the followers' disks are slow, the leader stays confirmed,
        and plain reads show how long the row is not committed."""
        self.wares.calm = True
        time.sleep(self.cluster.election)
        leader, how = self.cluster.leader_id(CATCH_UP), self.random.choice(ways)
        others = [n for n in self.cluster.live() if n != leader]
        askers = [clients.Client(name, self.cluster, self.wares, self.history, self.random.random())
                  for name in ("adder", "seeker", "repeater", "witness")]
        adder, seeker, repeater, witness = askers
        added, read = adder.add(clients.STRANDED), seeker.read_set(clients.STRANDED)
        works = (lambda: adder.autocommit(added),
                 lambda: seeker.together("BEGIN IMMEDIATE", [read], "ROLLBACK"),
                 lambda: repeater.together("BEGIN", [repeater.repeat(*added.params[:2])], "ROLLBACK"))
        threads = [threading.Thread(target=asker.run, args=(work,), daemon=True) for asker, work in zip(askers, works)]
        try:
            # The read renews the lease, without which a leader that is cut off answers nothing.
            if all(asker.go_to(leader, 6 * self.cluster.election) for asker in askers) and witness.autocommit(read):
                self.say(f"strand: {leader}, {how}")
                if how == "cut":
                    self.cluster.cut(leader, how="drop")
                for n in others if how == "slow" else ():
                    self.cluster.slow(n, True)
                for thread in threads:
                    thread.start()
                    # For the request to get the write lock first.
                    time.sleep(self.cluster.election / 30)
                if how == "cut":
                    self.overwrite(others, lambda writer: writer.add(clients.STRANDED))
                while threads[0].is_alive() and witness.autocommit(read):
                    time.sleep(0.05)
        except (OSError, EOFError) as error:
            self.say(f"strand: {error!r}")
        for n in others:
            self.cluster.slow(n, False)
        for thread in threads:
            if thread.is_alive():
                thread.join(CATCH_UP)
        for asker in askers:
            asker.close()
        self.heal()
        self.wares.calm = False

    def depose(self, ways=((True, None), (True, "hold"), (True, "drop"), (False, "hold"), (False, "drop"))):
        """The leader is paused, cut off, or both. Another one is elected and writes; then the old one is asked, also before it goes on."""
        pauses, how = self.random.choice(ways)
        with self.watched() as (leader, others, ask):
            self.say(f"depose: {leader}{' is paused' if pauses else ''}{f', links {how}' if how else ''}")
            if pauses:
                self.paused.add(leader)
                self.cluster.pause(leader)
            if how:
                self.cluster.cut(leader, how=how)
            self.overwrite(others)
            ask()
            if pauses:
                # For the requests to reach its sockets.
                time.sleep(0.05)
                self.resume(leader)
                ask()

    def forget(self):
        """The leader has just a majority left. It is cut off from that, too, and one of these followers restarts at once: it must not help
        to elect another while the leader relies on its promise."""
        with self.watched() as (leader, others, ask):
            self.random.shuffle(others)
            n, eager = others[0], others[len(self.cluster.members) // 2:]
            self.say(f"forget: {leader} is cut off from {eager}")
            self.cluster.cut(leader, eager)
            # Until these ask for votes.
            time.sleep(2 * self.cluster.election)
            self.say(f"forget: {leader} is cut off, {n} restarts")
            self.cluster.cut(leader)
            if self.other and self.cluster.host(n) is not self.aim:
                self.move(n)
            else:
                self.cluster.kill(n)
                self.start(n)
            self.overwrite(others)
            ask()

    @contextlib.contextmanager
    def watched(self):
        """Gives the leader of a whole cluster, the others, and a function that sends reads to that leader without waiting for answers.
        Their connections are opened before, and nothing else is under way, as in a duel."""
        self.wares.calm = True
        time.sleep(self.cluster.election)
        leader, threads = self.cluster.leader_id(CATCH_UP), []
        readers = [clients.Client("locker" if at % 3 == 2 else f"reader {at}", self.cluster, self.wares, self.history, self.random.random()) for at in range(6)]

        def alone(reader):
            reader.autocommit(reader.read_registers())

        def within(begin):
            return lambda reader: reader.together(begin, [reader.read_registers()], "COMMIT")

        # The second has sent its BEGIN before: a transaction takes its version with its first read.
        waiting = list(zip(readers, (alone, within(None), within("BEGIN IMMEDIATE")) * 2))

        def ask():
            for reader, read in waiting[:3]:
                if reader.conn:
                    threads.append(threading.Thread(target=reader.run, args=(lambda reader=reader, read=read: read(reader),), daemon=True))
                    threads[-1].start()
            del waiting[:3]

        try:
            for at, reader in enumerate(readers):
                try:
                    if reader.go_to(leader, 6 * self.cluster.election):
                        alone(reader)
                    if reader.conn and at % 3 == 1:
                        reader.run_sql("BEGIN")
                except (clients.Refused, OSError, EOFError):
                    reader.close()
            yield leader, [n for n in self.cluster.live() if n != leader], ask
            for thread in threads:
                thread.join(CATCH_UP)
        finally:
            for reader in readers:
                reader.close()
        self.heal()
        self.wares.calm = False

    def overwrite(self, among, operation=lambda writer: writer.overwrite(clients.LEASE)):
        """Writes, by default a register, through one of these nodes, as soon as one leads."""
        writer = clients.Client("writer", self.cluster, self.wares, self.history, self.random.random())

        def written():
            try:
                leader = self.cluster.leader_now(among)
                return leader and writer.go_to(leader, 6 * self.cluster.election) and writer.autocommit(operation(writer))
            except (OSError, EOFError):
                return False

        self.until(f"a write on one of {among}", written, 0.005)
        self.say(f"{writer.node} leads and has written")
        writer.close()

    @staticmethod
    def lease(client):
        """Takes the lease, if the client gets that far."""
        if client.conn:
            client.autocommit(client.read_registers())
        if client.conn and clients.LEASE in client.known:
            client.autocommit(client.take(clients.LEASE))

    def round(self):
        """One or two faults at a time, for a while."""
        faults = [self.kill, self.kill, self.pause, self.pause, self.cut, self.cut, self.cut, self.stop, self.slow, self.transfer, self.transfer,
                  self.change, self.kill_all]
        aimed = self.random.random()
        if aimed < 0.35:
            # Without the leader there must be a majority.
            self.whole()
            (self.duel if aimed < 0.15 else self.depose if aimed < 0.24 else self.forget if aimed < 0.3 else self.strand)()
            return
        endings, chosen = [], self.random.sample(faults, self.random.choice((1, 1, 2, 3)))
        if self.other:
            chosen.insert(self.random.randint(0, len(chosen)), self.roll)
        for fault in chosen:
            endings.append(fault())
            time.sleep(self.random.uniform(0, self.cluster.election))
        time.sleep(self.random.uniform(0, 4 * self.cluster.election))
        self.random.shuffle(endings)
        for end in endings:
            if end:
                end()
                time.sleep(self.random.uniform(0, self.cluster.election / 2))
        self.revive()
        self.cluster.check_alive()

    def whole(self):
        """Ends all faults; then every node is a voter again and gets what is written."""
        for n in list(self.paused):
            self.resume(n)
        self.heal()
        for n in self.cluster.members:
            self.start(n)
        self.revive()
        began = time.monotonic()
        # The C library has no queue of writers: beside the clients, the mark would hardly ever get its turn.
        self.wares.calm = any(self.cluster.host(member).is_c for member in self.cluster.members)
        for n in self.cluster.members:
            self.cluster.assign(n, "voter")
        self.marks += 1
        mark = f"mark-{self.marks}."
        self.until("a write", lambda: self.write(f"INSERT INTO marks VALUES('{mark}')"))
        for n in self.cluster.members:
            self.until(lambda: f"node {n} has what was written after all faults", lambda: self.holds(n, mark.encode()), 0.1)
        self.wares.calm = False
        self.say(f"whole after {time.monotonic() - began:.1f} s")

    def write(self, sql):
        leader = self.cluster.leader_now()
        try:
            conn = leader and self.cluster.conn(leader)
            if not conn:
                return False
            done = conn.call("open", filename=DATABASE, flags=0, vfs="")["response"] == "db"
            done = done and conn.call("exec_sql", db=0, sql=sql)["response"] == "result"
            conn.close()
            return done
        except (OSError, EOFError):
            return False

    def holds(self, n, content):
        reply = self.cluster.ask(n, "dump", 10.0, filename=DATABASE)
        return bool(reply) and any(content in data for _, data in reply.get("files", []))
