//! One of our nodes in the simulation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::disk::{Completion, Disk, Job, Machine, Packet, content};
use super::machines::Transition;
use crate::base::{Entry, EntryKind, Index, LogReadError, NodeId, Payload, Term, Time};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::{InstallSnapshot, Message};
use crate::consensus::membership::Placed;
use crate::consensus::seeded_bugs::SeededBug;
use crate::consensus::tests::harness::Work;
use crate::consensus::{
    Change, Config, Consensus, Effect, Offer, PersistFailure, ReadIndexId, Restored, Started,
};

/// A leader's snapshot that is being received.
struct Intake {
    from: u64,
    conn: u64,
    head: InstallSnapshot,
    image: u64,
    complete: bool,
    number: u64,
}

pub(in crate::consensus::tests) struct Ours {
    pub(in crate::consensus::tests) consensus: Consensus,
    pub(in crate::consensus::tests) disk: Disk,
    pub(in crate::consensus::tests) machine: Machine,
    intake: Option<Intake>,
    intakes: u64,
    /// Writes that are done and not reported, and the entries that the later ones have cut off.
    unreported: VecDeque<u64>,
    pub(in crate::consensus::tests) cut: BTreeSet<(Index, Term)>,
    pub(in crate::consensus::tests) now: Time,
    pub(in crate::consensus::tests) sent: Vec<(u64, Packet)>,
    pub(in crate::consensus::tests) applied: Vec<Entry>,
    pub(super) transitions: Vec<Transition>,
    pub(in crate::consensus::tests) installed: bool,
    /// A peer needs this entry, and can get it only by a snapshot.
    covering: Index,
    /// Entries to be read for peers that lag.
    pub(in crate::consensus::tests) wanted: Vec<(Index, Index)>,
    /// Probes of leaders that have not begun.
    pub(in crate::consensus::tests) probes: Vec<(u64, NodeId)>,
    /// Reads that may be answered.
    pub(in crate::consensus::tests) ready: Vec<ReadIndexId>,
    pub(in crate::consensus::tests) lost_leadership: bool,
    /// Writes that wait for their commit.
    pub(in crate::consensus::tests) writes: BTreeMap<Index, Term>,
    pub(in crate::consensus::tests) promotions: BTreeSet<NodeId>,
    pub(in crate::consensus::tests) transfers: usize,
}

impl Ours {
    pub(in crate::consensus::tests) fn start(
        config: Config,
        disk: Disk,
        seeded_bug: Option<SeededBug>,
        now: Time,
    ) -> Self {
        SeededBug::seed(seeded_bug);
        let ends_with_recovery =
            disk.recovery.is_some() && disk.recovery.as_ref() == disk.stored.entries.last();
        let restored = Restored {
            divergence: disk.divergence.clone(),
            is_being_erased: disk.is_being_erased,
            ends_with_recovery,
            lineage: disk.lineage,
            ..disk.stored.restored()
        };
        let mut consensus = Consensus::new(config, restored, now).unwrap();
        SeededBug::seed(None);
        consensus.allow_erasing(disk.is_foreign);
        if let Some(raw) = consensus.replica_mut().raw_for_test() {
            raw.mut_store().bound(64, 32);
        }
        let machine = Machine { index: consensus.applied_index(), sum: disk.image };
        let mut ours = Self {
            consensus,
            disk,
            machine,
            intake: None,
            intakes: 0,
            unreported: VecDeque::new(),
            cut: BTreeSet::new(),
            now,
            sent: Vec::new(),
            applied: Vec::new(),
            transitions: Vec::new(),
            installed: false,
            covering: Index(0),
            wanted: Vec::new(),
            probes: Vec::new(),
            ready: Vec::new(),
            lost_leadership: false,
            writes: BTreeMap::new(),
            promotions: BTreeSet::new(),
            transfers: 0,
        };
        ours.poll();
        ours
    }

    pub(in crate::consensus::tests) fn poll(&mut self) {
        while let Some(effect) = self.consensus.poll_effect() {
            match effect {
                Effect::Persist { ticket, truncate_from, entries, metadata } => {
                    let installs = self.disk.jobs.iter().any(|job| matches!(job, Job::Install { .. }));
                    assert!(!installs || entries.is_empty(), "entries behind a snapshot that is installed");
                    let work = Work { ticket, truncate_from, entries, metadata };
                    self.disk.jobs.push_back(Job::Write(work, Completion::Led));
                }
                Effect::Apply { entries } => self.apply(entries),
                Effect::Send { to, message, .. } => self.sent.push((to.0, Packet::Message(message))),
                Effect::SendSnapshot { to, term, meta, .. } => self.send_snapshot(to.0, term, meta),
                Effect::SnapshotWanted { covering } => self.covering = covering,
                Effect::ReadEntries { first, last } => self.wanted.push((first, last)),
                Effect::ReadsReady { up_to } => self.ready.push(up_to),
                Effect::ProbeLeader { probe, id, .. } => self.probes.push((probe, id)),
                Effect::Rewound { index, .. } => self.machine.index = index,
                Effect::KeepCopy { .. } => self.disk.jobs.push_back(Job::KeepCopy),
                Effect::EraseLog => self.disk.jobs.push_back(Job::Erase),
                Effect::StoreLineage(lineage) => self.disk.jobs.push_back(Job::StoreLineage(lineage)),
                Effect::Diverged { reason } => self.disk.divergence = Some(reason),
                Effect::BecameLeader { .. } | Effect::Connect { .. } => {}
                Effect::BecameFollower { .. } | Effect::Unavailable { .. } => {
                    self.lost_leadership = true;
                    self.writes.clear();
                }
                Effect::OutOfSpace { lost_from } => self.writes.retain(|index, _| *index < lost_from),
                Effect::PromotionEnded { id, outcome } => {
                    assert!(self.promotions.remove(&id), "a promotion that nobody asked for has ended");
                    if let Ok((index, term)) = outcome {
                        self.writes.insert(index, term);
                    }
                }
                // One end for all requests, or for none: a slow disk causes transfers, too.
                Effect::TransferEnded { .. } => self.transfers = 0,
            }
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let last = entries.last().unwrap().index;
        for entry in entries {
            let before = self.machine.sum;
            self.machine.apply(&entry);
            if entry.kind == EntryKind::Command {
                self.transitions.push(Transition {
                    command: content(&entry),
                    before,
                    after: self.machine.sum,
                    is_acknowledged: self.writes.get(&entry.index) == Some(&entry.term),
                });
            }
            self.writes.remove(&entry.index);
            self.applied.push(entry);
        }
        self.consensus.handle_applied(last);
    }

    fn send_snapshot(&mut self, to: u64, term: Term, meta: SnapshotMeta) {
        assert_eq!(self.disk.stored.snapshot.as_ref(), Some(&meta), "the newest snapshot");
        let head = InstallSnapshot { term, meta, configuration_bytes: Vec::new(), data_bytes: 8 };
        self.sent.push((to, Packet::Snapshot(head, self.disk.image)));
    }

    pub(in crate::consensus::tests) fn receive(&mut self, from: u64, message: Message) {
        self.consensus.allow_rewinding(!self.disk.jobs.iter().any(|job| matches!(job, Job::Snapshot { .. })));
        self.consensus.handle_peer(NodeId(from), &format!("node-{from}"), message, self.now);
    }

    /// The head of a snapshot has arrived on this connection.
    pub(in crate::consensus::tests) fn receive_head(
        &mut self,
        from: u64,
        conn: u64,
        head: InstallSnapshot,
        image: u64,
    ) {
        if let Some(intake) = self.intake.as_ref().filter(|intake| intake.head.term <= head.term) {
            self.break_off(intake.from, intake.conn);
        }
        let offered = head.clone();
        let offer =
            self.consensus.handle_snapshot_offer(NodeId(from), &format!("node-{from}"), offered, self.now);
        if offer == Offer::Take {
            self.intakes += 1;
            self.intake = Some(Intake { from, conn, head, image, complete: false, number: self.intakes });
        }
    }

    pub(in crate::consensus::tests) fn receive_data(&mut self, from: u64, conn: u64) {
        let here = |it: &&mut Intake| (it.from, it.conn) == (from, conn) && !it.complete;
        if let Some(intake) = self.intake.as_mut().filter(here) {
            intake.complete = true;
            self.disk.jobs.push_back(Job::Store { number: intake.number });
        }
    }

    pub(in crate::consensus::tests) fn break_off(&mut self, from: u64, conn: u64) {
        let here = |it: &mut Intake| (it.from, it.conn) == (from, conn) && !it.complete;
        if self.intake.take_if(here).is_some() {
            self.consensus.handle_snapshot_broken_off();
        }
    }

    /// The disk has done its oldest work, a write, and reports it with the next one.
    pub(in crate::consensus::tests) fn disk_done_silently(&mut self) -> Work {
        let Some(Job::Write(work, _)) = self.disk.work() else { unreachable!("a write") };
        work
    }

    /// The disk has done its oldest work, a write, and goes on before the node reads its report.
    pub(in crate::consensus::tests) fn disk_done_unheard(&mut self) {
        let before = self.disk.stored.entries.clone();
        let work = self.disk_done_silently();
        let cut = before.iter().filter(|entry| work.truncate_from.is_some_and(|from| entry.index >= from));
        self.cut.extend(cut.map(|entry| (entry.index, entry.term)));
        self.unreported.push_back(work.ticket);
    }

    /// The node reads the disk's oldest report. Returns whether there was one.
    pub(in crate::consensus::tests) fn hear_disk(&mut self) -> bool {
        let Some(ticket) = self.unreported.pop_front() else { return false };
        if self.unreported.is_empty() {
            self.cut.clear();
        }
        self.consensus.handle_persisted(ticket);
        true
    }

    /// The disk has done its oldest work.
    pub(in crate::consensus::tests) fn disk_done(&mut self) {
        if self.disk.refuses() {
            let awaited = self.disk.fail().is_some_and(|ticket| self.consensus.persistence().awaits(ticket));
            assert!(!awaited, "work behind a hole, after the node was told of it");
            return;
        }
        let awaited = self.consensus.first_awaited();
        if let (Some(Job::Snapshot { keep_from, .. }), Some(awaited)) = (self.disk.jobs.front_mut(), awaited)
        {
            *keep_from = awaited.min(*keep_from);
        }
        match self.disk.work() {
            None | Some(Job::StoreLineage(_)) => {}
            Some(Job::KeepCopy) => self.consensus.handle_copied(Ok(()), self.now),
            Some(Job::Erase) => {
                self.machine = Machine::default();
                self.consensus.handle_erased(self.now);
            }
            Some(Job::Write(work, _)) => {
                self.consensus.handle_persisted(work.ticket);
            }
            Some(Job::Snapshot { meta, keep_from, .. }) => self.consensus.compact(meta, keep_from),
            // Another snapshot may have arrived instead.
            Some(Job::Store { number }) if self.intake.as_ref().is_none_or(|it| it.number != number) => {}
            Some(Job::Store { .. }) => self.place(),
            Some(Job::Install { meta, image, .. }) => {
                self.machine = Machine { index: meta.index, sum: image };
                self.intake = None;
                self.installed = true;
                self.consensus.handle_snapshot_installed(Ok(()));
            }
        }
    }

    /// The snapshot could not be installed, and the log now ends before `next`.
    pub(in crate::consensus::tests) fn fail_install(&mut self, next: Index) {
        self.intake = None;
        self.disk.hole = None;
        self.consensus.handle_tail_lost(next);
        self.consensus.handle_snapshot_installed(Err("no room".to_owned()));
    }

    fn place(&mut self) {
        if !self.consensus.handle_snapshot_received() {
            self.intake = None;
            return;
        }
        let intake = self.intake.as_ref().unwrap();
        let meta = intake.head.meta.clone();
        self.disk.jobs.push_back(Job::Install { meta, image: intake.image, from: intake.from, term: 0 });
    }

    /// The disk fails. If it is only full, it does what was queued behind the failed work, or refuses it. Not
    /// during an installation, which has a case of its own.
    pub(in crate::consensus::tests) fn run_full(&mut self, no_space: bool) {
        if self.disk.jobs.iter().any(|job| !matches!(job, Job::Write(..))) {
            return;
        }
        let failure = if no_space { PersistFailure::NoSpace } else { PersistFailure::Fatal("planned") };
        if let Some(ticket) = self.disk.fail() {
            self.consensus.handle_persist_failed(ticket, failure);
        }
        // The node may have given that ticket up already, and then learns of a broken disk from a later one.
        while !no_space && let Some(ticket) = self.disk.fail() {
            self.consensus.handle_persist_failed(ticket, failure);
        }
    }

    /// Whether applied entries are not durable here.
    pub(in crate::consensus::tests) fn is_ahead(&self) -> bool {
        self.machine.index > self.consensus.durable_commit_index()
    }

    /// Begins a snapshot when there are enough entries for one. Segments are deleted as the node does it.
    pub(in crate::consensus::tests) fn consider_snapshot(&mut self, threshold: u64, trailing: u64) {
        let index = self.machine.index;
        if self.is_ahead() {
            return;
        }
        if self.intake.is_some() {
            return;
        }
        let Some(term) = self.consensus.term_at(index) else { return };
        let Placed { configuration, index: configuration_index } =
            self.consensus.committed_configuration().clone();
        let meta = SnapshotMeta { index, term, configuration, configuration_index };
        let wanted = self.covering > Index(0) && index >= self.covering;
        let threshold = if wanted { 1 } else { threshold };
        if wanted {
            self.covering = Index(0);
        }
        self.disk.consider_snapshot(meta, self.machine.sum, threshold, trailing);
    }

    pub(in crate::consensus::tests) fn propose(&mut self, payload: Payload) {
        if let Ok((index, term)) = self.consensus.propose(EntryKind::Command, payload) {
            self.writes.insert(index, term);
        }
    }

    pub(in crate::consensus::tests) fn change(&mut self, change: &Change) {
        match self.consensus.request_change(change) {
            Ok(Started::Entry(index, term)) => drop(self.writes.insert(index, term)),
            Ok(Started::Promotion) => {
                let Change::Assign { id, .. } = change else { unreachable!("a promotion") };
                assert!(self.promotions.insert(*id), "two promotions at once");
            }
            Err(_) => {}
        }
    }

    pub(in crate::consensus::tests) fn transfer(&mut self, to: u64) {
        self.transfers += usize::from(self.consensus.transfer(NodeId(to)).is_ok());
    }

    /// A snapshot did not arrive. `restless`: then another node is to lead for a while.
    pub(in crate::consensus::tests) fn lose_snapshot(&mut self, to: u64, restless: bool) {
        self.consensus.handle_snapshot_sent(NodeId(to), Err("connection lost".to_owned()));
        if restless {
            self.transfer(0);
        }
    }

    pub(in crate::consensus::tests) fn entries(
        &self,
        first: Index,
        last: Index,
    ) -> Result<Vec<Entry>, LogReadError> {
        let within = |it: &&Entry| it.index >= first && it.index <= last;
        let found: Vec<Entry> = self.disk.stored.entries.iter().filter(within).cloned().collect();
        match found.len() as u64 == last.0 + 1 - first.0 {
            true => Ok(found),
            false => Err("those segments are gone".to_owned().into()),
        }
    }
}
