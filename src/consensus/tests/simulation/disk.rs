//! Simulated disk, network packets, and a checksum in place of databases.

use std::collections::VecDeque;

use crate::base::{Entry, EntryKind, Index, Lineage, Prng, Term};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::{InstallSnapshot, Message};
use crate::consensus::tests::harness::{Stored, Work};

/// A network packet.
#[derive(Clone, Debug)]
pub(in crate::consensus::tests) enum Packet {
    Message(Message),
    /// The head of a snapshot, and a number in place of its data.
    Snapshot(InstallSnapshot, u64),
    /// The data of the snapshot have arrived.
    Data,
    /// The connection has ended.
    End,
}

/// Databases: the last applied index, and a checksum over all applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::consensus::tests) struct Machine {
    pub(in crate::consensus::tests) index: Index,
    pub(in crate::consensus::tests) sum: u64,
}

/// A checksum of an entry's content; that of a barrier is arbitrary.
pub(in crate::consensus::tests) fn content(entry: &Entry) -> u64 {
    let mut sum = 0xcbf2_9ce4_8422_2325 ^ u64::from(entry.kind.code());
    if entry.kind != EntryKind::Barrier {
        for byte in entry.payload.contiguous().iter() {
            sum = (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    sum
}

impl Machine {
    pub(in crate::consensus::tests) fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.index.next(), "application skips or repeats");
        self.index = entry.index;
        if entry.kind == EntryKind::Command {
            self.sum = (self.sum ^ content(entry)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }
}

/// The next step of a C node when a write is done.
#[derive(Clone, Copy, Debug)]
pub(in crate::consensus::tests) enum Completion {
    Led,
    Stored { leader: u64, term: u64, commit: u64 },
}

#[derive(Clone, Debug)]
pub(in crate::consensus::tests) enum Job {
    Write(Work, Completion),
    KeepCopy,
    Erase,
    StoreLineage(Lineage),
    /// A snapshot of this node's own.
    Snapshot {
        meta: SnapshotMeta,
        image: u64,
        keep_from: Index,
    },
    /// Stores the data of a leader's snapshot beside the databases in use.
    Store {
        number: u64,
    },
    /// Replaces the databases by them.
    Install {
        meta: SnapshotMeta,
        image: u64,
        from: u64,
        term: u64,
    },
}

impl Job {
    /// The syncs in a row that this takes, unless `has_long_work` leaves out those of segments and snapshots.
    pub(super) fn syncs(&self, has_long_work: bool) -> u64 {
        const SEGMENT_ENTRIES: u64 = 5;
        let begins_segment = |entry: &Entry| entry.index.0.is_multiple_of(SEGMENT_ENTRIES);
        match self {
            // A vote is written to a new file, which takes a sync of the file and one of the directory.
            Self::Write(work, _) if work.metadata.is_some() => 2,
            _ if !has_long_work => 1,
            Self::Write(work, _) if !work.entries.iter().any(begins_segment) => 1,
            Self::StoreLineage(_) | Self::Store { .. } => 2,
            Self::Write(..) | Self::KeepCopy | Self::Erase | Self::Snapshot { .. } | Self::Install { .. } => {
                4
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::consensus::tests) struct Disk {
    pub(in crate::consensus::tests) stored: Stored,
    /// The data of the snapshot.
    pub(in crate::consensus::tests) image: u64,
    pub(in crate::consensus::tests) jobs: VecDeque<Job>,
    /// The first entry that was lost when the disk was full.
    pub(in crate::consensus::tests) hole: Option<Index>,
    /// Why the node has given up its history.
    pub(in crate::consensus::tests) divergence: Option<String>,
    /// The entry that a recovery has appended.
    pub(in crate::consensus::tests) recovery: Option<Entry>,
    pub(in crate::consensus::tests) lineage: Lineage,
    /// The log has the binding identity of another cluster than the simulated one.
    pub(super) is_foreign: bool,
    /// A power cut has interrupted the erasure of the log.
    pub(super) is_being_erased: bool,
    /// The copies that the node has kept for the operator.
    pub(super) kept: Vec<Writes>,
    /// What the disk had before and after each truncation or installation, until that is checked.
    pub(super) replacements: Vec<(Writes, Writes)>,
}

/// The writes that an export would find: the checksum of a snapshot's databases, and the commands in a log.
#[derive(Clone, Debug)]
pub(super) struct Writes {
    pub(super) image: u64,
    pub(super) commands: Vec<u64>,
    /// The term of the last command.
    pub(super) term: Option<Term>,
}

impl Disk {
    pub(in crate::consensus::tests) fn new(stored: Stored) -> Self {
        Self { stored, ..Self::default() }
    }

    /// Whether the oldest work is refused, like all behind a hole.
    pub(in crate::consensus::tests) fn refuses(&self) -> bool {
        let Some(Job::Write(work, _)) = self.jobs.front() else { return false };
        self.hole.is_some_and(|hole| work.truncate_from.is_none_or(|from| from > hole))
    }

    /// The disk is full, or was: the oldest work, a write, fails. Returns its ticket.
    pub(in crate::consensus::tests) fn fail(&mut self) -> Option<u64> {
        let Some(Job::Write(work, _)) = self.jobs.pop_front() else { return None };
        self.hole = work.truncate_from.into_iter().chain(self.hole).chain([self.next_index()]).min();
        Some(work.ticket)
    }

    pub(super) fn next_index(&self) -> Index {
        let covered = self.stored.snapshot.as_ref().map_or(Index(0), |it| it.index);
        self.stored.entries.last().map_or(covered, |it| it.index).next()
    }

    pub(in crate::consensus::tests) fn copies(&self) -> usize {
        self.kept.len()
    }

    pub(super) fn exportable(&self) -> Writes {
        let commands = self.stored.entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        let term = commands.clone().next_back().map(|entry| entry.term);
        Writes { image: self.image, commands: commands.map(content).collect(), term }
    }

    fn write(&mut self, work: &Work, entries: usize) {
        let before = work.truncate_from.map(|_| self.exportable());
        self.hole = None;
        let next = self.next_index();
        let stored = &mut self.stored;
        if let Some(from) = work.truncate_from {
            let covered = stored.snapshot.as_ref().map_or(Index(0), |it| it.index);
            assert!(from > covered || from >= next, "entries under a snapshot would be cut off");
            stored.entries.retain(|entry| entry.index < from);
        }
        if let Some((term, vote)) = work.metadata {
            stored.term = term;
            stored.vote = vote;
        }
        for entry in &work.entries[..entries] {
            let covered = stored.snapshot.as_ref().map_or(0, |it| it.index.0);
            let last = stored.entries.last().map_or(covered, |it| it.index.0);
            assert_eq!(entry.index.0, last + 1, "the log on disk would have a gap");
            stored.entries.push(entry.clone());
        }
        if let Some(before) = before {
            self.replacements.push((before, self.exportable()));
        }
    }

    /// The oldest work is done.
    pub(in crate::consensus::tests) fn work(&mut self) -> Option<Job> {
        let job = self.jobs.pop_front()?;
        match &job {
            Job::Write(work, _) => self.write(work, work.entries.len()),
            Job::Store { .. } => {}
            Job::KeepCopy => self.kept.push(self.exportable()),
            Job::Erase => {
                self.stored = Stored { term: Term(1), ..Stored::default() };
                self.image = 0;
                self.lineage = Lineage::default();
                self.is_foreign = false;
                self.is_being_erased = false;
            }
            Job::StoreLineage(lineage) => self.lineage = *lineage,
            Job::Snapshot { meta, image, keep_from } => {
                self.stored.snapshot = Some(meta.clone());
                self.image = *image;
                self.stored.entries.retain(|entry| entry.index >= *keep_from);
            }
            Job::Install { meta, image, .. } => {
                self.replacements
                    .push((self.exportable(), Writes { image: *image, commands: Vec::new(), term: None }));
                self.stored.snapshot = Some(meta.clone());
                self.image = *image;
                self.stored.entries.clear();
                self.hole = None;
            }
        }
        Some(job)
    }

    /// The power fails: some of the queued work is done, and a part of the next.
    pub(in crate::consensus::tests) fn crash(mut self, prng: &mut Prng) -> Self {
        for _ in 0..prng.below(self.jobs.len() as u64 + 1) {
            if self.refuses() {
                self.jobs.pop_front();
            } else {
                self.work();
            }
        }
        if matches!(self.jobs.front(), Some(Job::Erase)) {
            self.is_being_erased = true;
            let left = prng.below(self.stored.entries.len() as u64 + 1);
            self.stored.entries.truncate(usize::try_from(left).unwrap());
            let covered = self.stored.snapshot.as_ref().map_or(Index(0), |it| it.index);
            // A start ignores segments that end before the snapshot.
            if self.stored.entries.last().is_some_and(|last| last.index < covered) {
                self.stored.entries.clear();
            }
        }
        if !self.refuses()
            && let Some(Job::Write(work, _)) = self.jobs.pop_front()
            && prng.below(2) == 0
        {
            let part = prng.below(work.entries.len() as u64 + 1);
            self.write(&work, usize::try_from(part).unwrap());
        }
        self.jobs.clear();
        self.hole = None;
        self
    }

    pub(in crate::consensus::tests) fn consider_snapshot(
        &mut self,
        meta: SnapshotMeta,
        image: u64,
        threshold: u64,
        trailing: u64,
    ) -> bool {
        let last = self.stored.snapshot.as_ref().map_or(0, |it| it.index.0);
        let busy = self.jobs.iter().any(|job| !matches!(job, Job::Write(..)));
        if busy || meta.index.0 < last + threshold {
            return false;
        }
        let keep_from = Index((meta.index.0 + 1).saturating_sub(trailing));
        self.jobs.push_back(Job::Snapshot { meta, image, keep_from });
        true
    }

    /// Index and term of the last entry.
    pub(in crate::consensus::tests) fn term_at(&self, index: Index) -> Option<u64> {
        let first = self.stored.entries.first().map_or(1, |it| it.index.0);
        let place = usize::try_from(index.0.checked_sub(first)?).unwrap();
        self.stored.entries.get(place).map(|it| it.term.0)
    }

    /// Whether this entry is durable here, itself or under the snapshot.
    pub(in crate::consensus::tests) fn has(&self, index: Index, term: u64) -> bool {
        let covered = self.stored.snapshot.as_ref().is_some_and(|it| it.index >= index);
        covered || self.term_at(index) == Some(term)
    }
}
