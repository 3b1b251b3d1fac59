//! Version chain of one database, from the committed version to the newest: who may add one, and when one is
//! dropped.
//!
//! Plain data behind the mutex of [`super::Database`].

mod deltas;
mod first_page;

use std::collections::VecDeque;
use std::sync::Arc;

use super::commit_ids::CommitIds;
use super::group::{self, Group, Record};
use super::recent::Recent;
use super::store::StoreAccess;
use super::tree::Written;
use super::{
    ApplyError, CommitDenied, CommitOutcome, Garbage, Page, StagedPages, Version, View, WriteLockError,
    WriterId,
};
use crate::base::{BrokenInvariant, CommitId, Index, NodeId, PageNo, VersionSeq};
use deltas::ChangeMasks;
use first_page::FirstPage;

/// The limit for remembered ranges of discarded versions. There is one for each loss of leadership with writes in
/// flight. A reply would have to be held across this many losses to be mistaken for a committed one.
const DISCARDED_RANGES_MAX: usize = 1024;

/// Why a version will never be committed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DiscardCause {
    /// Leadership or disk space was lost, or its client was told that the commit is lost.
    Lost,
    Malformed,
}

struct WriteLock {
    who: WriterId,
    /// Set, with the reason, if the writer's base version was discarded. The writer can then never publish.
    broken: Option<CommitDenied>,
    /// The transaction replaces the whole database, and keeps no page of earlier versions.
    is_replacement: bool,
}

/// A transaction that is ready to become a version.
#[derive(Default)]
pub(super) struct Finished {
    pub(super) pages: Vec<(PageNo, Page)>,
    /// The further pages of a large transaction. Its version is always built beforehand, and never rebuilt.
    pub(super) staged: Option<Arc<StagedPages>>,
    pub(super) n_pages: u32,
    pub(super) deletes: bool,
    pub(super) prepared: Option<Vec<(PageNo, Page)>>,
    pub(super) id: Option<CommitId>,
}

pub(super) struct Chain {
    committed: Arc<Version>,
    /// The last version of each group in flight, followed by the newest version. Versions in between are not kept: a
    /// connection that pinned one holds it, and the records can rebuild it.
    versions: VecDeque<Arc<Version>>,
    /// Each speculative transaction, oldest first.
    records: VecDeque<Record>,
    /// The last version that was handed out in a group.
    proposed_up_to: VersionSeq,
    /// Like `proposed_up_to`, but never lowered by a discard.
    logged: VersionSeq,
    next_seq: VersionSeq,
    /// The highest change counter of any version, or that any writer may have written.
    counter_max: u64,
    lock: Option<WriteLock>,
    /// If set, only this writer may take the write lock.
    granted_to: Option<WriterId>,
    writable: Result<(), CommitDenied>,
    is_damaged: bool,
    /// Limit of the bytes of pages that a transaction may change, and the member that is its reason.
    transaction_max: (u64, NodeId),
    discarded: VecDeque<(VersionSeq, VersionSeq, DiscardCause)>,
    /// Pages held by `records`.
    pages_held: usize,
    recent: Recent,
    masks: ChangeMasks,
    ids: CommitIds,
    first_page: FirstPage,
}

impl Chain {
    pub(super) fn new(first: Version) -> Self {
        Self {
            proposed_up_to: first.seq,
            logged: first.seq,
            next_seq: first.seq.next(),
            counter_max: first.counter,
            committed: Arc::new(first),
            versions: VecDeque::new(),
            records: VecDeque::new(),
            lock: None,
            granted_to: None,
            writable: Ok(()),
            is_damaged: false,
            transaction_max: (u64::MAX, NodeId(0)),
            discarded: VecDeque::new(),
            pages_held: 0,
            recent: Recent::default(),
            masks: ChangeMasks::default(),
            ids: CommitIds::default(),
            first_page: FirstPage::default(),
        }
    }

    pub(super) fn head(&self) -> &Arc<Version> {
        self.versions.back().unwrap_or(&self.committed)
    }

    pub(super) fn committed(&self) -> &Arc<Version> {
        &self.committed
    }

    pub(super) fn pin(&self, view: View) -> Arc<Version> {
        Arc::clone(match view {
            View::Committed => &self.committed,
            View::Head => self.head(),
        })
    }

    pub(super) fn check_reserve(&self, who: WriterId, pinned: &Version) -> Result<(), WriteLockError> {
        self.check_writable().map_err(WriteLockError::Denied)?;
        match &self.lock {
            Some(lock) if lock.who == who => Ok(()),
            Some(_) => Err(WriteLockError::Busy),
            None if self.granted_to.is_some_and(|granted| granted != who) => Err(WriteLockError::Busy),
            None if pinned.seq != self.head().seq => Err(WriteLockError::Stale),
            None => Ok(()),
        }
    }

    pub(super) fn reserve(&mut self, who: WriterId, pinned: &Version) -> Result<(), WriteLockError> {
        self.check_reserve(who, pinned)?;
        if self.lock.is_some() {
            return Ok(());
        }
        // SQLite will write a counter one above the one that it read. Remember it, so that it is never given
        // to another content even if this transaction ends in the middle.
        self.counter_max = self.counter_max.max(self.head().counter + 1);
        self.lock = Some(WriteLock { who, broken: None, is_replacement: false });
        Ok(())
    }

    pub(super) fn check_commit(&self, who: WriterId, bytes: u64) -> Result<(), CommitDenied> {
        let lock = self.lock.as_ref().filter(|lock| lock.who == who).ok_or(CommitDenied::LeadershipLost)?;
        if let Some(reason) = lock.broken {
            return Err(reason);
        }
        self.check_writable()?;
        if self.is_damaged && !lock.is_replacement {
            return Err(CommitDenied::Damaged);
        }
        let (max, member) = self.transaction_max;
        if bytes > max { Err(CommitDenied::TooLarge { max, member }) } else { Ok(()) }
    }

    pub(super) fn limit_transactions(&mut self, bytes: u64, member: NodeId) {
        self.transaction_max = (bytes, member);
    }

    pub(super) fn transaction_max(&self) -> (u64, NodeId) {
        self.transaction_max
    }

    pub(super) fn release(&mut self, who: WriterId) {
        self.lock.take_if(|lock| lock.who == who);
    }

    pub(super) fn lock_holder(&self) -> Option<WriterId> {
        self.lock.as_ref().map(|lock| lock.who)
    }

    pub(super) fn grant_only(&mut self, who: Option<WriterId>) {
        self.granted_to = who;
    }

    pub(super) fn check_writable(&self) -> Result<(), CommitDenied> {
        self.writable
    }

    pub(super) fn declare_replacement(&mut self, who: WriterId) {
        if let Some(lock) = self.lock.as_mut().filter(|lock| lock.who == who) {
            lock.is_replacement = true;
        }
    }

    pub(super) fn set_damaged(&mut self, is_damaged: bool) {
        self.is_damaged = is_damaged;
    }

    pub(super) fn set_writable(&mut self, writable: Result<(), CommitDenied>) {
        self.writable = writable;
    }

    /// Adds a transaction on top of `pinned`. `built` is the version it makes, when that was done beforehand.
    ///
    /// This cannot fail, since SQLite already considers the transaction committed. So if the versions below it were
    /// discarded at the last moment, its version counts as discarded from the start.
    pub(super) fn publish(
        &mut self,
        who: WriterId,
        pinned: Arc<Version>,
        finished: Finished,
        built: Option<Version>,
    ) -> Arc<Version> {
        // Pages that were made on another base would corrupt the newest version. And a client that was told
        // that its commit is lost may have repeated it already.
        let stands = self.lock.as_ref().is_some_and(|lock| lock.who == who && lock.broken.is_none())
            && pinned.seq == self.head().seq
            && finished.id.is_none_or(|id| !self.ids.is_lost(id));
        if !stands {
            // No sweep would see the slots of a staged version outside the chain.
            if finished.staged.is_some() {
                return self.discard_at_once(Version::clone(&pinned), DiscardCause::Lost);
            }
            return self
                .discard_at_once(built.unwrap_or_else(|| advanced(&pinned, &finished)), DiscardCause::Lost);
        }

        let seq = self.next_seq;
        self.next_seq = self.next_seq.next();
        self.masks.note(&pinned, seq, &finished);
        let before = self.head().n_pages;
        // Use the counter that SQLite wrote itself, so that it keeps its cache, unless a discarded transaction has used
        // that value.
        let expected = self.head().counter + 1;
        let counter = if self.counter_max > expected { self.fresh_counter() } else { expected };
        self.counter_max = counter;
        // A newest version that is not the end of a group in flight leaves the chain. If no connection holds
        // it, the new one reuses its nodes.
        let is_staged = self.records.back().is_some_and(|record| record.staged.is_some());
        let leaves = self.head().seq > self.proposed_up_to && !is_staged;
        let replaced = if leaves { self.versions.pop_back() } else { None };
        let mut next = match built {
            // A sweep may have passed since it was built. The database's store access also covers staged pages.
            Some(version) => Arc::new(Version { access: self.head().access.clone(), ..version }),
            None => {
                let mut base = replaced.unwrap_or_else(|| Arc::clone(self.head()));
                drop(pinned);
                Arc::make_mut(&mut base).advance(&finished.pages, finished.n_pages);
                base
            }
        };
        let version = Arc::make_mut(&mut next);
        version.seq = seq;
        version.counter = counter;
        self.note_recent(seq, &finished);
        let Finished { pages, staged, n_pages, deletes, prepared, id } = finished;
        let record = Record { seq, counter, pages, staged, before, n_pages, deletes, id, prepared };
        self.pages_held += record.count_held();
        self.records.push_back(record);
        self.versions.push_back(Arc::clone(&next));
        self.debug_assert_invariants();
        next
    }

    fn note_recent(&mut self, seq: VersionSeq, finished: &Finished) {
        match finished.staged {
            Some(_) => self.recent.restart(seq, finished.n_pages),
            None => self.recent.note(seq, finished.n_pages, &finished.pages),
        }
    }

    /// In place of [`Self::publish`]: the transaction's version has none of its changes, and counts as discarded.
    pub(super) fn refuse_malformed(&mut self, pinned: &Version) -> Arc<Version> {
        self.discard_at_once(pinned.clone(), DiscardCause::Malformed)
    }

    fn discard_at_once(&mut self, mut version: Version, cause: DiscardCause) -> Arc<Version> {
        version.seq = self.next_seq;
        version.counter = self.fresh_counter();
        self.next_seq = self.next_seq.next();
        // Skip one more value, so that the counter which the next writer writes counts as used: it may equal this
        // version's.
        self.counter_max += 1;
        self.note_discarded((version.seq, version.seq, cause));
        Arc::new(version)
    }

    pub(super) fn take_group(&mut self, max_pages: usize, max_bytes: usize) -> Option<Group> {
        let proposed_up_to = self.proposed_up_to;
        let page_size = self.committed.page_size;
        let pages_max = group::pages_max(page_size, max_pages, max_bytes);
        let at = self.records.partition_point(|record| record.seq <= proposed_up_to);
        let first = self.records.get_mut(at)?;
        let group = match first.pages.len() > pages_max || first.staged.is_some() {
            true => group::alone(first),
            false => match group::merge(self.records.iter().skip(at), page_size, pages_max)? {
                Ok(group) => group,
                Err(flaw) => {
                    debug_assert!(false, "malformed group: {flaw}");
                    log::error!("merged transactions were malformed, and are committed separately: {flaw}");
                    group::alone(self.records.get_mut(at)?)
                }
            },
        };
        self.proposed_up_to = group.last_seq;
        if group.staged.is_none() {
            self.note_logged(group.last_seq);
        }
        Some(group)
    }

    pub(super) fn note_logged(&mut self, seq: VersionSeq) {
        self.logged = seq;
    }

    /// Checks that the transactions up to `seq` lead from the committed version to that version.
    pub(super) fn check_links(&self, seq: VersionSeq) -> Result<(), BrokenInvariant> {
        const INVARIANT: &str = "each transaction builds on the one before it";
        let mut base_seq = self.committed.seq;
        let mut base_pages = self.committed.n_pages;
        for record in self.records.iter().take_while(|record| record.seq <= seq) {
            if record.seq <= base_seq {
                return Err(BrokenInvariant::new(
                    INVARIANT,
                    format_args!("a version after {base_seq}"),
                    record.seq,
                ));
            }
            if record.before != base_pages {
                return Err(BrokenInvariant::new(
                    INVARIANT,
                    format_args!("a base of {base_pages} pages"),
                    record.before,
                ));
            }
            // A commit continues from a version that the chain has kept, and rebuilds any other.
            let kept = self.versions.iter().find(|version| version.seq == record.seq);
            base_seq = record.seq;
            base_pages = kept.map_or(record.n_pages, |version| version.n_pages);
        }
        Ok(())
    }

    /// Advances the committed version to `seq`, and returns garbage, which must be dropped without the mutex.
    pub(super) fn commit_to(&mut self, seq: VersionSeq) -> Garbage {
        let mut garbage = Garbage::default();
        if seq <= self.committed.seq {
            return garbage;
        }
        assert!(
            self.records.binary_search_by_key(&seq, |record| record.seq).is_ok(),
            "version {seq} cannot become the committed one: it is not between {} and {}",
            self.committed.seq,
            self.head().seq
        );

        // The chain may not have kept version `seq`, and a later one would show uncommitted writes. So
        // rebuild it from the last one before it.
        let passed = self.versions.partition_point(|version| version.seq <= seq);
        garbage.note_versions(self.versions.drain(..passed));
        let mut next = garbage.versions.pop().unwrap_or_else(|| Arc::clone(&self.committed));
        let done = self.records.partition_point(|record| record.seq <= seq);
        for record in self.records.drain(..done) {
            self.pages_held -= record.count_held();
            self.ids.note_committed(record.id);
            if record.seq > next.seq {
                let version = Arc::make_mut(&mut next);
                version.advance(&record.pages, record.n_pages);
                version.seq = record.seq;
                version.counter = record.counter;
            }
            garbage.note_record(record);
        }

        self.proposed_up_to = self.proposed_up_to.max(seq);
        debug_assert_eq!(next.seq, seq, "the committed version advances to the requested one");
        garbage.versions.push(std::mem::replace(&mut self.committed, next));
        self.debug_assert_invariants();
        garbage
    }

    pub(super) fn discard(&mut self) -> Garbage {
        let range = (self.committed.seq.next(), self.next_seq.prev(), DiscardCause::Lost);
        if range.0 <= range.1 && self.discarded.back() != Some(&range) {
            self.note_discarded(range);
        }
        let mut garbage = Garbage::default();
        self.records.drain(..).for_each(|record| garbage.note_record(record));
        self.pages_held = 0;
        let counter = self.fresh_counter();
        Arc::make_mut(&mut self.committed).counter = counter;
        self.proposed_up_to = self.committed.seq;
        self.recent.restart(self.next_seq, self.committed.n_pages);
        self.break_lock();
        garbage.note_versions(self.versions.drain(..));
        self.debug_assert_invariants();
        garbage
    }

    /// Creates the next committed version by applying the changes, which the caller has checked. `built` is that
    /// version, if the caller has built it beforehand.
    pub(super) fn apply(
        &mut self,
        changes: &Finished,
        built: Option<Version>,
    ) -> Result<Garbage, ApplyError> {
        if !self.records.is_empty() {
            return Err(ApplyError::Speculation { transactions: self.records.len() });
        }
        let seq = self.next_seq;
        let counter = self.fresh_counter();
        let mut garbage = Garbage::default();
        if let Some(mut version) = built {
            self.update_first_page(&mut version);
            garbage.pages =
                changes.pages.len() + self.committed.n_pages.saturating_sub(version.n_pages) as usize;
            let version = Version { access: self.committed.access.clone(), ..version };
            garbage.versions.push(std::mem::replace(&mut self.committed, Arc::new(version)));
        }
        let version = Arc::make_mut(&mut self.committed);
        if garbage.versions.is_empty() {
            version.advance(&changes.pages, changes.n_pages);
        }
        version.seq = seq;
        version.counter = counter;
        self.note_recent(seq, changes);
        self.finish_remote_version();
        Ok(garbage)
    }

    /// Takes another database's state as the next committed version.
    pub(super) fn restore(&mut self, from: &Version) -> Vec<Arc<Version>> {
        let mut old = self.discard().versions;
        let mut version = from.clone();
        version.access = self.committed.access.clone().or(version.access);
        version.seq = self.next_seq;
        version.counter = self.fresh_counter();
        self.recent.restart(version.seq, version.n_pages);
        old.push(std::mem::replace(&mut self.committed, Arc::new(version)));
        self.finish_remote_version();
        old
    }

    /// Replaces committed pages by their addresses in the page file, in all versions that have them.
    pub(super) fn evict(&mut self, written: &[Written]) {
        let written = match written {
            [(PageNo(1), ..), rest @ ..] if !self.is_idle() => rest,
            [(PageNo(1), ..), ..] => {
                // Page 1 is evicted only if there are many databases, so free the memory of the empty queues too.
                self.versions = VecDeque::new();
                self.records = VecDeque::new();
                written
            }
            _ => written,
        };
        self.all_mut().for_each(|version| version.tree.evict(written));
    }

    /// Gives a new store access to all versions, and returns the versions as they were before. Later versions refer to
    /// no slots but theirs.
    pub(super) fn renew_access(&mut self, access: &Arc<StoreAccess>) -> Vec<Arc<Version>> {
        let before = std::iter::once(&self.committed).chain(&self.versions).cloned().collect();
        self.all_mut().for_each(|version| version.access = Some(Arc::clone(access)));
        before
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Version> {
        std::iter::once(&mut self.committed).chain(&mut self.versions).map(Arc::make_mut)
    }

    /// Updates the chain after a version from the log or a snapshot has become the newest. A writer on an older version
    /// can no longer publish.
    fn finish_remote_version(&mut self) {
        self.proposed_up_to = self.next_seq;
        self.next_seq = self.next_seq.next();
        self.break_lock();
        self.debug_assert_invariants();
    }

    /// Checks both ends of the chain, in constant time. Sequence numbers may have gaps, left by discarded versions.
    fn debug_assert_invariants(&self) {
        debug_assert!(
            self.records.front().is_none_or(|first| first.seq > self.committed.seq),
            "uncommitted transactions follow the committed version"
        );
        debug_assert_eq!(
            self.head().seq,
            self.records.back().map_or(self.committed.seq, |last| last.seq),
            "the newest version is that of the last transaction"
        );
        debug_assert!(self.head().seq < self.next_seq, "a sequence number is never reused");
        debug_assert!(self.head().counter <= self.counter_max, "a change counter is never reused");
    }

    fn break_lock(&mut self) {
        let otherwise = if self.is_damaged { CommitDenied::Damaged } else { CommitDenied::LeadershipLost };
        let reason = self.check_writable().err().unwrap_or(otherwise);
        if let Some(lock) = &mut self.lock {
            lock.broken.get_or_insert(reason);
        }
    }

    fn fresh_counter(&mut self) -> u64 {
        self.counter_max += 1;
        self.counter_max
    }

    #[cfg(test)]
    pub(super) fn age(&mut self, versions: u64) {
        self.counter_max += versions;
    }

    #[cfg(test)]
    pub(super) fn spoil(&mut self, in_size: bool) {
        let record = self.records.front_mut().unwrap();
        if in_size { record.before += 1 } else { record.seq = self.committed.seq }
    }

    fn note_discarded(&mut self, range: (VersionSeq, VersionSeq, DiscardCause)) {
        if self.discarded.len() == DISCARDED_RANGES_MAX {
            self.discarded.pop_front();
        }
        self.discarded.push_back(range);
    }

    pub(super) fn discard_cause(&self, seq: VersionSeq) -> Option<DiscardCause> {
        self.discarded.iter().find(|(first, last, _)| (*first..=*last).contains(&seq)).map(|range| range.2)
    }

    /// The IDs of clients' commits to this database.
    pub(super) fn ids(&mut self) -> &mut CommitIds {
        &mut self.ids
    }

    /// The last log entry that may have changed the database, if version `seq` is the committed one; else 0.
    pub(super) fn entry_of(&self, seq: VersionSeq) -> Index {
        // Entry 1 of each log is a configuration.
        if self.committed.seq == seq { self.ids.entry().max(Index(1)) } else { Index(0) }
    }

    pub(super) fn outcome(&mut self, id: CommitId, entry: Index) -> CommitOutcome {
        match self.records.iter().find(|record| record.id == Some(id)) {
            Some(record) => CommitOutcome::UnderWay(record.seq),
            None => self.ids.outcome(id, entry),
        }
    }

    /// The pages that differ between two versions; `None` if any page may differ.
    pub(super) fn changed_between(&mut self, from: VersionSeq, to: VersionSeq) -> Option<Vec<PageNo>> {
        let newest = (self.head().seq, self.head().n_pages);
        self.recent.between(from, to, newest)
    }

    pub(super) fn may_be_logged(&self, seq: VersionSeq) -> bool {
        seq <= self.logged || self.records.binary_search_by_key(&seq, |record| record.seq).is_ok()
    }

    /// The pages in memory of the transactions that are not committed.
    pub(super) fn pages_held(&self) -> usize {
        self.pages_held
    }

    pub(super) fn speculative_bytes(&self) -> usize {
        self.pages_held * self.committed.page_size as usize
    }

    pub(super) fn speculative_count(&self) -> usize {
        self.records.len()
    }
}

/// The state after `finished`, on a copy of the path to each changed page.
pub(super) fn advanced(pinned: &Version, finished: &Finished) -> Version {
    let mut version = pinned.clone();
    version.advance(&finished.pages, finished.n_pages);
    finished.staged.iter().for_each(|staged| version.take_staged(staged));
    version
}
