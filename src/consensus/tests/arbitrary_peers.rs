//! Arbitrary peers: one node gets messages of every type, from members and from strangers. Terms and indexes
//! lie around the values where something changes, in any order. They mix with time, clients, operators and a
//! disk that is late, full, failing or dead. Everything comes from a seed.
//!
//! The messages contradict each other. The node may refuse them, and nothing more: it never becomes
//! unavailable unless its disk failed. Its committed entries stay, it acknowledges only durable entries, and
//! at the end it follows a leader that has all of its committed entries.
//!
//! `DQLITE_TEST_PEERS_STEPS` is the number of steps. `DQLITE_TEST_PEERS_TRACE` has every message printed.

mod check;
mod make;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use dqlite_seeds::{Seeds, scaled, search, variable};

use super::harness::{Stored, append, bytes};
use super::leases::with_leases;
use super::simulation::checker::{Verdict, must};
use super::simulation::disk::{Disk, Job, Packet};
use super::simulation::ours::Ours;
use crate::base::{Entry, EntryKind, Index, LogReadError, NodeId, Prng, Role, Term, Time};
use crate::codec::peer::Message;
use crate::consensus::Config;
use crate::consensus::PersistFailure;
use crate::consensus::inbound::{INVALID_TERMS_FROM, READ_PROBES_FROM};
use crate::consensus::replica::panic_text;
use crate::consensus::seeded_bugs::SeededBug;
use crate::consensus::{Change, ConsensusError};
use check::Known;
use make::{Near, answer, configuration, sender};

/// Steps of one seed.
const STEPS: u64 = 2000;

/// Steps of all seeds in a full run.
const FULL_STEPS: u64 = 1_000_000;

#[derive(Default)]
struct Done {
    steps: u64,
    leaderships: u64,
    committed: u64,
    installs: u64,
    contradictions: u64,
    failures: u64,
    starts: u64,
    reads: u64,
}

impl Done {
    fn counts(&self) -> [(&'static str, u64); 7] {
        [
            ("leaderships", self.leaderships),
            ("committed", self.committed),
            ("installations", self.installs),
            ("contradictions", self.contradictions),
            ("failures", self.failures),
            ("starts", self.starts),
            ("reads", self.reads),
        ]
    }

    /// Whether each kind of event has occurred once in 50,000 steps.
    fn has_enough_events(&self) -> bool {
        self.counts().iter().all(|(_, count)| *count >= self.steps / 50_000)
    }
}

struct ArbitraryPeers {
    prng: Prng,
    /// The share of unsolicited messages, in percent.
    wild: u64,
    server: Ours,
    now: Time,
    numbers: u64,
    /// Entries that this node has made while it led: no other node has other entries with these terms and
    /// indexes.
    own: BTreeMap<(u64, u64), Entry>,
    /// Its messages that are not answered.
    unanswered: VecDeque<(u64, Message)>,
    label: u64,
    traced: bool,
    known: Known,
    done: Done,
}

impl ArbitraryPeers {
    fn new(seed: u64, seeded_bugs: Option<SeededBug>) -> Self {
        let mut prng = Prng::new(seed);
        let servers = configuration(&mut prng);
        let stored = match prng.below(6) {
            0 => Stored::default(),
            _ => Stored::fresh(&servers),
        };
        let now = Time(1_000_000_000);
        let server = Ours::start(
            Config { seed: prng.next_u64(), ..with_leases(1) },
            Disk::new(stored),
            seeded_bugs,
            now,
        );
        let wild = [3, 20, 50, 90][usize::try_from(prng.below(4)).unwrap()];
        let mut storm = Self {
            prng,
            wild,
            server,
            now,
            numbers: 0,
            own: BTreeMap::new(),
            unanswered: VecDeque::new(),
            label: READ_PROBES_FROM,
            traced: std::env::var_os("DQLITE_TEST_PEERS_TRACE").is_some(),
            known: Known::default(),
            done: Done::default(),
        };
        storm.known.handle_start(&storm.server);
        storm
    }

    fn near(&self) -> Near {
        Near::of(&self.server.consensus, self.label)
    }

    /// Prints a message, to debug a failure.
    fn trace(&self, way: &str, peer: u64, message: &Message) {
        if self.traced {
            let raft = &self.server.consensus.replica().raw().unwrap().raft;
            let term = raft.term;
            let role = raft.state;
            let log = &raft.raft_log;
            let text = format!("term {term} {role:?} commit {} last {}", log.committed, log.last_index());
            writeln!(std::io::stdout(), "{text}: {way} {peer}: {:.400}", format!("{message:?}")).unwrap();
        }
    }

    /// A peer sends a message.
    fn tell(&mut self, from: u64, message: Message) {
        self.trace("from", from, &message);
        if let Message::AppendEntries(it) = &message {
            self.done.contradictions += u64::from(self.known.contradicts(from, it, &self.server));
            self.known.note_said(from, it);
        }
        if let Message::AppendResult(it) = &message
            && it.is_exact()
        {
            self.known.exact.insert((from, it.term.0));
        }
        self.server.receive(from, message);
    }

    fn step(&mut self) -> Verdict {
        match self.prng.below(100) {
            0..=44 if self.prng.below(100) < self.wild => {
                let from = sender(&mut self.prng);
                let near = self.near();
                let own = &self.own;
                let message =
                    near.message(&mut self.prng, from, &|term, index| own.get(&(term, index)).cloned());
                self.tell(from, message);
            }
            0..=49 => {
                let place = self.prng.below(self.unanswered.len().min(6) as u64);
                let taken = self.unanswered.remove(usize::try_from(place).unwrap());
                if let Some((from, said)) = taken
                    && let Some(message) = answer(&mut self.prng, &said)
                {
                    self.tell(from, message);
                }
            }
            // The disk runs full where a truncation waits behind other work.
            50..=69 if self.truncates() && self.prng.below(4) == 0 => self.fill()?,
            50..=69 => self.disk(),
            70..=77 => {
                let most = if self.prng.below(10) == 0 { 7000 } else { 700 };
                self.now = self.now.after(Duration::from_millis(self.prng.below(most)));
                self.server.now = self.now;
                self.server.consensus.handle_time(self.now);
            }
            78..=86 => (0..=self.prng.below(3)).for_each(|_| self.propose()),
            87..=89 => {
                let asked = self.server.consensus.request_read(self.now);
                self.done.reads += u64::from(asked.is_ok());
            }
            90 => self.change(),
            91 => {
                let to = self.prng.below(6);
                self.server.transfer(to);
            }
            92..=93 => self.snapshot(),
            94 => {
                let threshold = self.prng.below(30);
                let trailing = self.prng.below(20);
                self.server.consider_snapshot(threshold.max(1), trailing);
            }
            95 => self.read_entries(),
            96 => self.notice(),
            97 => self.fill()?,
            98 => self.fail()?,
            _ => self.bogus(),
        }
        self.settle()
    }

    fn propose(&mut self) {
        self.numbers += 1;
        let payload = bytes(self.numbers);
        match self.server.consensus.propose(EntryKind::Command, payload.clone()) {
            Ok((index, term)) => {
                let entry = Entry { index, term, kind: EntryKind::Command, payload };
                assert_eq!(self.own.insert((term.0, index.0), entry), None, "one name for two entries");
                self.server.writes.insert(index, term);
            }
            Err(ConsensusError::Unavailable | ConsensusError::ChangePending | ConsensusError::Backlog) => {
                panic!("a proposal refused for no reason")
            }
            Err(ConsensusError::NotLeader | ConsensusError::OutOfSpace) => {}
        }
    }

    /// The disk does the oldest work, or two pieces that it reports together.
    fn disk(&mut self) {
        if self.server.hear_disk() {
            return;
        }
        let together = self.prng.below(5) == 0 && !self.server.disk.refuses();
        let disk = &mut self.server.disk;
        if let Some(Job::Install { meta, .. }) = disk.jobs.front()
            && self.prng.below(4) == 0
        {
            // The disk was full. The entries that contradict the snapshot may be gone by then.
            let held = self.server.consensus.term_at(meta.index);
            let cut = held.is_some_and(|held| held != meta.term) && self.prng.below(3) > 0;
            let next = if cut { meta.index } else { self.server.consensus.last_index().next() };
            disk.jobs.pop_front();
            self.server.disk.stored.entries.retain(|entry| entry.index < next);
            self.server.fail_install(next);
            return;
        }
        if let (Some(Job::Write(..)), Some(Job::Write(second, _))) = (disk.jobs.front(), disk.jobs.get(1))
            && together
        {
            // The log writer does the same: it reports before it truncates or stores a vote.
            if second.truncate_from.is_some() || second.metadata.is_some() {
                self.server.disk_done_unheard();
                self.server.disk_done_unheard();
                return;
            }
            self.server.disk_done_silently();
        }
        self.server.disk_done();
    }

    fn truncates(&self) -> bool {
        let truncates = |job: &Job| matches!(job, Job::Write(work, _) if work.truncate_from.is_some());
        self.server.disk.jobs.iter().skip(1).any(truncates)
    }

    /// The disk is full: the queued work is lost, and nothing that was applied as a follower.
    fn fill(&mut self) -> Verdict {
        self.hear_all_reports()?;
        let first = self.server.disk.jobs.iter().filter_map(|job| match job {
            Job::Write(work, _) => work.truncate_from.or(work.entries.first().map(|entry| entry.index)),
            _ => None,
        });
        let last = self.server.consensus.last_index();
        let kept = first.min().map_or(last, |first| last.min(first.prev()));
        let commit = self.server.consensus.commit_index();
        self.server.run_full(true);
        if self.server.consensus.unavailable().is_none() {
            let now = self.server.consensus.commit_index();
            must!(now >= commit.min(kept), "{commit} was committed and {kept} kept, now {now} is committed");
            let applied = self.server.consensus.applied_index();
            let last = self.server.consensus.last_index();
            must!(
                applied <= now.max(self.known.led_to) && last >= kept,
                "{applied} applied, {now} committed, {kept} to be kept of {last}"
            );
            self.known.handle_lost(&self.server);
        }
        Ok(())
    }

    fn change(&mut self) {
        let id = NodeId(1 + self.prng.below(6));
        let role = [Role::Voter, Role::StandBy, Role::Spare][usize::try_from(self.prng.below(3)).unwrap()];
        let change = match self.prng.below(4) {
            0 => Change::Add { id, address: format!("node-{id}") },
            1 => Change::Remove { id },
            _ => Change::Assign { id, role },
        };
        self.server.change(&change);
    }

    fn snapshot(&mut self) {
        let from = 2 + self.prng.below(3);
        match self.prng.below(5) {
            0..=1 => {
                let head = self.near().snapshot(&mut self.prng);
                self.trace("from", from, &Message::InstallSnapshot(head.clone()));
                self.known.note_head(from, &head);
                self.server.receive_head(from, 0, head, 7);
            }
            2..=3 => self.server.receive_data(from, 0),
            _ => self.server.break_off(from, 0),
        }
    }

    fn read_entries(&mut self) {
        for (first, last) in std::mem::take(&mut self.server.wanted) {
            // A node that cannot read what it has to apply gives up.
            let applies = first == self.server.consensus.applied_index().next();
            let found = match self.prng.below(10) {
                _ if applies => self.server.entries(first, last),
                error @ 0..=1 => {
                    Err(LogReadError { text: "unreadable".to_owned(), is_transient: error == 0 })
                }
                // A snapshot may have overtaken what is read to be applied; that read is answered all the same.
                2 if !self.server.consensus.application().reads() => continue,
                _ => self.server.entries(first, last),
            };
            self.server.consensus.handle_entries_read(first, found);
        }
    }

    /// Events of connections.
    fn notice(&mut self) {
        let peer = NodeId(self.prng.below(7));
        let text = "no connection";
        let consensus = &mut self.server.consensus;
        match self.prng.below(6) {
            0 => consensus.handle_send_failed(peer),
            1 => consensus.handle_peer_connected(peer),
            2 => consensus.handle_snapshot_sent(peer, Err(text.to_owned())),
            3 => consensus.handle_snapshot_unreadable(peer, text),
            4 => consensus.handle_space_available(),
            _ => drop(consensus.take_garbage()),
        }
    }

    /// The disk fails for good, or the process dies.
    fn fail(&mut self) -> Verdict {
        match self.prng.below(12) {
            0 => {
                self.hear_all_reports()?;
                self.server.run_full(false);
            }
            1..=2 => self.restart(),
            _ => {}
        }
        Ok(())
    }

    /// What the node says after a report is checked before the next one, which may cut off what it has acknowledged.
    fn hear_all_reports(&mut self) -> Verdict {
        while self.server.hear_disk() {
            self.settle()?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        let disk = std::mem::take(&mut self.server.disk).crash(&mut self.prng);
        let seeded_bugs = self.server.consensus.replica().bugs().seeded();
        self.server =
            Ours::start(Config { seed: self.prng.next_u64(), ..with_leases(1) }, disk, seeded_bugs, self.now);
        self.known.handle_start(&self.server);
        // Its proposals of a term that it never stored have not left it.
        let stored = self.server.disk.stored.term.0;
        self.own.retain(|(term, _), _| *term <= stored);
        self.unanswered.clear();
        self.done.starts += 1;
    }

    /// Reports of the disk about work that was never requested.
    fn bogus(&mut self) {
        let consensus = &mut self.server.consensus;
        let asked = consensus.persistence().last_ticket();
        match self.prng.below(4) {
            0 => consensus.handle_persisted(asked + 1),
            1 => consensus.handle_persist_failed(asked + 1, PersistFailure::Fatal("planned")),
            2 => consensus.handle_applied(Index(u64::MAX)),
            _ => consensus.handle_entries_read(Index(self.prng.below(40)), Ok(Vec::new())),
        }
    }

    /// Records entries that it has made by itself: barriers and configurations.
    fn note_own(&mut self) {
        let consensus = &self.server.consensus;
        let (Some(raw), Some(leadership)) = (consensus.replica().raw(), consensus.leadership()) else {
            return;
        };
        for index in leadership.first().0..=consensus.last_index().0 {
            if let Some(entry) = raw.store().entry(Index(index)) {
                self.own.entry((entry.term.0, index)).or_insert(entry);
            }
        }
    }

    fn settle(&mut self) -> Verdict {
        self.server.poll();
        self.note_own();
        if let Some(text) = self.server.consensus.unavailable() {
            must!(text == "the log could not be written: planned", "unavailable: {text}");
            self.done.failures += 1;
            self.restart();
            return Ok(());
        }
        self.server.ready.clear();
        self.done.installs += u64::from(std::mem::take(&mut self.server.installed));
        self.known.check(&mut self.server)?;
        for (to, packet) in std::mem::take(&mut self.server.sent) {
            let message = match packet {
                Packet::Message(message) => message,
                Packet::Snapshot(head, _) => Message::InstallSnapshot(head),
                Packet::Data | Packet::End => continue,
            };
            self.trace("to", to, &message);
            self.known.says(to, &message, &self.server)?;
            if let Message::AppendEntries(it) = &message
                && it.prev_index.0 >= READ_PROBES_FROM
            {
                self.label = it.prev_index.0;
            }
            if self.unanswered.len() == 12 {
                self.unanswered.pop_front();
            }
            self.unanswered.push_back((to, message));
        }
        self.known.handle_settled();
        Ok(())
    }

    fn finish_disk(&mut self) -> Verdict {
        self.settle()?;
        while self.server.hear_disk() || !self.server.disk.jobs.is_empty() {
            self.settle()?;
            self.server.disk_done();
            self.settle()?;
        }
        Ok(())
    }

    /// The faults end: the node follows a leader that has all its committed entries.
    fn end(&mut self) -> Verdict {
        for _ in 0..20 {
            self.now = self.now.after(Duration::from_secs(6));
            self.server.now = self.now;
            self.server.consensus.handle_time(self.now);
            self.finish_disk()?;
        }
        (2..=5).for_each(|peer| self.server.break_off(peer, 0));
        let consensus = &self.server.consensus;
        let term = consensus.term().0 + 1;
        let commit = consensus.commit_index();
        let before = (commit.0, consensus.term_at(commit).unwrap_or_default().0);
        // Among them are those that the node applied as leader, and then lost on a full disk.
        let last = commit.max(consensus.applied_index()).next();
        let entry = |index| {
            let term = consensus.replica().committed_term_at(index).unwrap_or(Term(term));
            Entry { index, term, kind: EntryKind::Command, payload: bytes(1) }
        };
        let entries: Vec<Entry> = (commit.next().0..=last.0).map(Index).map(entry).collect();
        let copies = self.server.disk.copies();
        self.tell(6, append(term, before, last.0, &entries));
        self.finish_disk()?;
        // Arbitrary terms can look like a recovery. The node then keeps a copy first, and the leader repeats its append.
        if self.server.disk.copies() > copies {
            self.tell(6, append(term, before, last.0, &entries));
            self.finish_disk()?;
        }
        while !self.server.wanted.is_empty() {
            self.read_entries();
            self.settle()?;
        }
        let applied = self.server.consensus.applied_index();
        must!(applied == last, "{last} to be applied at the end, found {applied}");
        Ok(())
    }
}

fn run(seed: u64, steps: u64, seeded_bugs: Option<SeededBug>) -> Result<Done, String> {
    let mut step = 0;
    let all = || {
        let mut storm = ArbitraryPeers::new(seed, seeded_bugs);
        while step < steps {
            step += 1;
            storm.step()?;
            must!(
                storm.server.consensus.term().0 < INVALID_TERMS_FROM,
                "a term that no cluster reaches was taken over"
            );
        }
        storm.end()?;
        let mut done = std::mem::take(&mut storm.done);
        done.steps = step;
        done.leaderships = storm.known.leaderships();
        done.committed = storm.known.committed();
        Ok(done)
    };
    let ended = catch_unwind(AssertUnwindSafe(all));
    ended
        .unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).to_owned()))
        .map_err(|text| format!("step {step}: {text}"))
}

#[test]
fn whatever_peers_say_a_server_keeps_what_is_committed_and_goes_on() {
    let is_traced = std::env::var_os("DQLITE_TEST_PEERS_TRACE").is_some();
    let steps = if is_traced { 1 } else { variable("PEERS_STEPS").unwrap_or(scaled(FULL_STEPS)) };
    let mut all = Done::default();
    // A run can end after one step.
    Seeds::named("PEERS", 1).with_count(steps).any(|seed| {
        run(seed, STEPS, None).map(|done| {
            all.steps += done.steps;
            all.leaderships += done.leaderships;
            all.committed += done.committed;
            all.installs += done.installs;
            all.contradictions += done.contradictions;
            all.failures += done.failures;
            all.starts += done.starts;
            all.reads += done.reads;
            // A short run can miss a rare event by chance, so it goes on, at most to the length of a full run.
            all.steps >= steps && (all.has_enough_events() || all.steps >= FULL_STEPS)
        })
    });
    let listed = all.counts().map(|(name, count)| format!("{count} {name}")).join(", ");
    let text = format!("{} steps: {listed}", all.steps);
    writeln!(std::io::stdout(), "{text}").unwrap();
    assert!(all.has_enough_events(), "too little happens: {text}");
}

#[test]
fn each_mistake_that_shows_in_one_server_is_found() {
    for (mistake, recorded) in
        [(SeededBug::EarlyVotes, 0), (SeededBug::ShortAppends, 10), (SeededBug::UncappedMatch, 17)]
    {
        search(mistake, recorded, 0..300, |seed| run(seed, STEPS, Some(mistake)).is_err());
    }
}
