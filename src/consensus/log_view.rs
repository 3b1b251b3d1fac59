//! The log as raft-rs sees it: a complete index in memory, and a byte-bounded cache of payloads.
//!
//! raft-rs only sees *handles*: entries whose data is just the kind and the payload's length. The payload itself is
//! looked up by term and index. It is staged ([`LogView::stage`]) until the entry enters the log, and cached
//! afterwards. The kinds and lengths of all entries stay in memory, and their terms are run-length encoded.
//!
//! Invariants:
//! - the cache holds the payloads of a contiguous tail of the log. Above its size limit it evicts the oldest, but never
//!   one that is not yet persisted or is about to be applied ([`LogView::pin_after`]). All other payloads are only on
//!   disk, whether applied or not;
//! - the term of the entry before the first is known. If the data directory does not record it, the first stored entry
//!   takes that role, and only its term is kept.
//!
//! Terms may decrease along the log, since offline recovery writes term 1. A broken invariant panics, and
//! `RaftReplica::call` then makes the node unavailable.

mod bounds;
mod cache;
mod fingerprints;
mod storage;
mod supply;

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{ConfState, Entry as RaftEntry, HardState};
use raft::{GetEntriesContext, RaftState, StorageError};

use super::Restored;
use crate::base::{Entry, EntryKind, Index, Payload, Term, limits};
use crate::codec::membership::SnapshotMeta;
use cache::PayloadCache;
use fingerprints::Fingerprints;
use supply::{CatchUp, Supply};
pub(super) use supply::{SnapshotPause, Wanted};

/// `Entry.context` of a configuration entry inside raft-rs.
pub(super) const CHANGE_CONTEXT: [u8; 1] = [EntryKind::Change as u8];

/// The number of fingerprints kept for compacted entries, so that the longest digest is available at every entry.
const FINGERPRINTS_KEPT: u64 = 1024;

/// Kind and payload length of one entry in eight bytes.
#[derive(Clone, Copy, Debug)]
struct Shape(u64);

impl Shape {
    fn new(kind: EntryKind, len: usize) -> Self {
        Self((len as u64) << 8 | u64::from(kind.code()))
    }

    fn kind(self) -> EntryKind {
        let [code, ..] = self.0.to_le_bytes();
        EntryKind::from_code(code).unwrap_or(EntryKind::Barrier)
    }

    fn len(self) -> u64 {
        self.0 >> 8
    }
}

/// Returns the `context` and `data` that represent a payload inside raft-rs. The data is the kind and length, or empty
/// for a barrier.
pub(super) fn handle(kind: EntryKind, len: u64) -> (Vec<u8>, Vec<u8>) {
    let mut data = Vec::new();
    let mut context = Vec::new();
    match kind {
        EntryKind::Barrier => {}
        EntryKind::Command | EntryKind::Change => {
            data.reserve_exact(9);
            data.push(kind.code());
            data.extend_from_slice(&len.to_le_bytes());
        }
    }
    if kind == EntryKind::Change {
        context.extend_from_slice(&CHANGE_CONTEXT);
    }
    (context, data)
}

/// The result of [`LogView::append`].
#[derive(Debug, Default)]
pub(super) struct Appended {
    /// The first index that was overwritten, if any was.
    pub(super) truncated_from: Option<Index>,
    /// The entries with their payloads.
    pub(super) entries: Vec<Entry>,
}

/// The in-memory index and payload cache that serve as raft-rs's storage.
#[derive(Debug, Default)]
pub(super) struct LogView {
    initial: RaftState,
    snapshot: Option<(SnapshotMeta, ConfState)>,
    /// Index and term of the entry before the first.
    before: (u64, u64),
    shapes: VecDeque<Shape>,
    /// First index and term of each stretch of entries with one term.
    runs: VecDeque<(u64, u64)>,
    fingerprints: Fingerprints,
    cache: PayloadCache,
    /// Bytes of the payloads of all entries, in memory or on disk.
    kept_bytes: u64,
    pinned_after: u64,
    staged: BTreeMap<(u64, u64), (EntryKind, Payload)>,
    /// The log's state for sending to peers while this node leads.
    supply: Supply,
    catch_up: CatchUp,
}

impl LogView {
    /// An empty log that caches up to `cached_bytes_max` bytes.
    pub(super) fn new(cached_bytes_max: usize) -> Self {
        Self { cache: PayloadCache::new(cached_bytes_max), ..Self::default() }
    }

    /// The log that a data directory holds.
    ///
    /// # Errors
    /// If the entries are not contiguous with each other or with the snapshot.
    pub(super) fn restore(restored: &mut Restored, cached_bytes_max: usize) -> Result<Self, String> {
        let mut view = Self::new(cached_bytes_max);
        let entries = std::mem::take(&mut restored.entries);
        let first = restored.first_index.0;
        for (expected, entry) in (first..).zip(&entries) {
            if entry.index.0 != expected {
                return Err(format!("log entry: expected index {expected}, found {}", entry.index));
            }
        }

        let last = entries.last().map_or(0, |entry| entry.index.0);
        if let Some(snapshot) = &restored.snapshot {
            view.before = (snapshot.index.0, snapshot.term.0);
        }
        let (covered, covered_term) = view.before;
        // The snapshot replaces a log that ends before it. But a gap after it would skip committed entries.
        if entries.is_empty() || last < covered {
            return Ok(view);
        }
        if first == 0 || first > covered + 1 {
            return Err(format!(
                "first log entry: expected an index of at most {}, found {first}",
                covered + 1
            ));
        }

        if first <= covered {
            view.before = (first - 1, 0);
        }
        entries.into_iter().for_each(|entry| view.push(entry.term.0, entry.kind, entry.payload));
        view.cache.drop_what_is_on_disk();

        if first <= covered {
            // With another term here, the later entries were made for other databases than the snapshot's.
            if view.term_at(Index(covered)) != Some(Term(covered_term)) {
                return Err(format!(
                    "log entry {covered}: expected term {covered_term} of the snapshot, found {:?}",
                    view.term_at(Index(covered))
                ));
            }
            if first > 1 {
                // The term of the entry before `first` is unknown: `first` stays for its own term only.
                view.drop_front(first);
            }
        }
        Ok(view)
    }

    /// The state from which raft-rs starts on this log.
    pub(super) fn set_initial_state(&mut self, hard_state: HardState, conf_state: ConfState) {
        self.initial = RaftState { hard_state, conf_state };
    }

    /// The newest snapshot, and what raft-rs calls its configuration.
    pub(super) fn set_snapshot(&mut self, snapshot: SnapshotMeta, conf_state: ConfState) {
        self.snapshot = Some((snapshot, conf_state));
    }

    /// Replaces the whole log by the snapshot.
    pub(super) fn start_over(&mut self) {
        let before = self.snapshot.as_ref().map_or((0, 0), |(meta, _)| (meta.index.0, meta.term.0));
        self.before = before;
        self.pinned_after = self.pinned_after.min(before.0);
        self.shapes.clear();
        self.fingerprints = Fingerprints::default();
        self.runs.clear();
        self.cache.clear();
        self.staged.clear();
        self.supply.fetched.clear();
        self.kept_bytes = 0;
    }

    /// The newest snapshot.
    pub(super) fn snapshot_meta(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref().map(|(meta, _)| meta)
    }

    /// The index of the first entry.
    pub(super) fn first(&self) -> u64 {
        self.before.0 + 1
    }

    /// The index of the last entry, or `first() - 1` if the log is empty.
    pub(super) fn last(&self) -> u64 {
        self.before.0 + self.shapes.len() as u64
    }

    /// How many bytes of payload are in memory.
    pub(super) fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    /// Bytes of the payloads of all entries, in memory or on disk.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    /// The term of an entry, if the entry or at least its term is known.
    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        let Index(index) = index;
        if index == self.before.0 {
            return Some(Term(self.before.1));
        }
        if index < self.before.0 || index > self.last() {
            return None;
        }
        let run = self.runs.partition_point(|&(first, _)| first <= index).checked_sub(1)?;
        self.runs.get(run).map(|&(_, term)| Term(term))
    }

    pub(super) fn fingerprints(&self) -> &Fingerprints {
        &self.fingerprints
    }

    /// The highest term in the log: not always the last.
    pub(super) fn highest_term(&self) -> Term {
        let before = if self.before.0 > 0 { self.before.1 } else { 0 };
        Term(self.runs.iter().map(|&(_, term)| term).max().unwrap_or(0).max(before))
    }

    /// Whether an entry at `first` or later has this term, after one with a higher term.
    pub(super) fn falls_to_term(&self, term: Term, first: Index) -> bool {
        let terms_before = std::iter::once(self.before.1).chain(self.runs.iter().map(|&(_, term)| term));
        let mut runs = self.runs.iter().zip(terms_before);
        runs.any(|(&(start, own), before)| start >= first.0 && own == term.0 && before > own)
    }

    /// An entry with its payload, if the payload is in memory.
    pub(super) fn entry(&self, index: Index) -> Option<Entry> {
        let term = self.term_at(index)?;
        let shape = self.shapes.get(usize::try_from(index.0.checked_sub(self.first())?).ok()?)?;
        let place = index.0.checked_sub(self.first_cached())?;
        let payload = self.cache.get(usize::try_from(place).ok()?)?.clone();
        Some(Entry { index, term, kind: shape.kind(), payload })
    }

    /// An entry with its payload, from memory or as it was just read from disk.
    pub(super) fn entry_to_send(&self, index: Index) -> Option<Entry> {
        self.entry(index).or_else(|| {
            let (&first, block) = self.supply.fetched.range(..=index.0).next_back()?;
            block.get(usize::try_from(index.0 - first).ok()?).cloned()
        })
    }

    /// Whether a peer that has all entries before `low` can be sent the others.
    pub(super) fn is_sendable_from(&self, low: Index) -> bool {
        self.end_of_append(low.0, self.last() + 1).is_some()
    }

    /// Entries from `first` on were read from disk. Returns whether they are those of this log.
    pub(super) fn fetch(&mut self, first: Index, entries: Vec<Entry>) -> bool {
        let fits = self.holds(first, &entries);
        if fits {
            self.supply.fetched.insert(first.0, entries);
        }
        fits
    }

    /// Whether these are entries of this log, from `first` on.
    pub(super) fn holds(&self, first: Index, entries: &[Entry]) -> bool {
        (first.0..).zip(entries).all(|(expected, entry)| {
            expected == entry.index.0 && self.term_at(entry.index) == Some(entry.term)
        })
    }

    /// Drops the entries read from disk, once the appends that needed them have been built.
    pub(super) fn drop_fetched(&mut self) {
        self.supply.fetched.clear();
    }

    /// The total payload size of the entries in `low..high`. Counting stops once it exceeds `limit`.
    pub(super) fn bytes_between(&self, low: u64, high: u64, limit: u64) -> u64 {
        let skip = usize::try_from(low.saturating_sub(self.first())).unwrap_or(usize::MAX);
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for shape in self.shapes.iter().skip(skip).take(count) {
            bytes += shape.len();
            if bytes > limit {
                break;
            }
        }
        bytes
    }

    /// Whether the entries after `committed`, the staged entries and `more` bytes together fit into `max`.
    pub(super) fn has_space_after(&self, committed: u64, more: u64, max: u64) -> bool {
        let staged: u64 = self.staged.values().map(|(_, payload)| payload.len() as u64).sum();
        let more = more.saturating_add(staged);
        // Uncommitted entries are usually all cached, so the cache's size is a cheap upper bound.
        (committed + 1 >= self.first_cached() && (self.cache.bytes() as u64).saturating_add(more) <= max)
            || self.bytes_between(committed + 1, self.last() + 1, max).saturating_add(more) <= max
    }

    /// Returns the exclusive end of an append that begins at `low`. The append reaches at least the append floor, and
    /// extends further only up to the target size. Returns `None` if it would exceed a peer's limits, or its entries
    /// are unreadable or not to be sent.
    fn end_of_append(&self, low: u64, high: u64) -> Option<u64> {
        let least = low.max(self.supply.append_floor).saturating_add(1).min(high);
        let bytes_max = limits::PEER_PAYLOAD_BYTES_MAX;
        let mut bytes = self.bytes_between(low, least, bytes_max);
        let entries = usize::try_from(least - low).unwrap_or(usize::MAX);
        if bytes > bytes_max
            || entries > limits::PEER_ENTRIES_MAX
            || !self.is_readable(low)
            || !self.replays(low)
        {
            return None;
        }
        // Releases 2 and 3 restored databases as a snapshot at entry 1, which matches the first entry of a new node with
        // a bootstrap id. A later snapshot reaches that node too; one can be taken once entry 2 is applied.
        if self.before.0 == 1 && low == 2 && self.pinned_after >= low {
            return None;
        }
        let mut end = least;
        let skip = usize::try_from(end - self.first()).unwrap_or(usize::MAX);
        for shape in self.shapes.iter().skip(skip).take(limits::PEER_ENTRIES_MAX - entries) {
            bytes += shape.len();
            if end >= high || bytes > self.append_bytes() {
                break;
            }
            end += 1;
        }
        Some(end)
    }

    /// Returns the end of an append whose payloads are all in memory. Otherwise records what is missing, and returns
    /// the error for raft-rs.
    fn prepare_append(&self, low: u64, high: u64, context: GetEntriesContext) -> Result<u64, StorageError> {
        let Some(end) = self.end_of_append(low, high) else {
            let covered = self.snapshot.as_ref().is_some_and(|(meta, _)| meta.index.0 >= low);
            if covered {
                return Err(StorageError::Compacted);
            }
            self.supply.uncovered.set(Some(self.supply.uncovered.get().map_or(low, |other| other.max(low))));
            return Err(StorageError::LogTemporarilyUnavailable);
        };
        let cached = end.min(self.first_cached());
        match (low..cached).find(|index| self.entry_to_send(Index(*index)).is_none()) {
            None => Ok(end),
            // What was read for another append is enough for a shorter one.
            Some(missing) if missing > low.max(self.supply.append_floor) => Ok(missing),
            Some(_) => {
                let first = Index(low);
                let last = Index(cached).prev();
                self.supply.wanted.borrow_mut().push(Wanted { first, last, context });
                Err(StorageError::LogTemporarilyUnavailable)
            }
        }
    }

    /// Keeps the payload of an entry that raft-rs is about to be given.
    pub(super) fn stage(&mut self, index: Index, term: Term, kind: EntryKind, payload: Payload) {
        self.staged.insert((index.0, term.0), (kind, payload));
    }

    /// Undoes [`LogView::stage`] after raft-rs has refused the entry.
    pub(super) fn unstage(&mut self, index: Index, term: Term) {
        self.staged.remove(&(index.0, term.0));
    }

    /// Adds entries that raft-rs has appended, replacing any existing entries from the first one's index on.
    pub(super) fn append(&mut self, entries: &[RaftEntry]) -> Appended {
        let mut done = Appended::default();
        let Some(first) = entries.first() else { return done };
        assert!(
            first.index > self.before.0 && first.index <= self.last() + 1,
            "entry to append: expected an index between {} and {}, found {}",
            self.first(),
            self.last() + 1,
            first.index
        );
        if first.index <= self.last() {
            done.truncated_from = Some(Index(first.index));
            self.truncate(Index(first.index));
        }
        for entry in entries {
            let (kind, payload) = match self.staged.remove(&(entry.index, entry.term)) {
                Some(staged) => staged,
                // The empty entry with which a leader of raft-rs begins its term.
                None if entry.data.is_empty() => (EntryKind::Barrier, barrier()),
                None => panic!("entry {} of term {}: its payload is missing", entry.index, entry.term),
            };
            assert_eq!(entry.index, self.last() + 1, "index of the next entry to append");
            self.push(entry.term, kind, payload.clone());
            done.entries.push(Entry { index: Index(entry.index), term: Term(entry.term), kind, payload });
        }
        // What is left belonged to entries that raft-rs overwrote before it handed them out.
        self.staged.clear();
        done
    }

    /// Drops all entries from `from` on, and everything staged.
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(
            from.0 > self.before.0,
            "truncation: expected an index above {}, found {from}",
            self.before.0
        );
        self.pinned_after = self.pinned_after.min(from.0 - 1);
        self.fingerprints.truncate(from);
        while self.last() >= from.0 {
            self.kept_bytes -= self.shapes.pop_back().map_or(0, Shape::len);
            self.cache.drop_last();
        }
        while self.runs.back().is_some_and(|&(first, _)| first >= from.0) {
            self.runs.pop_back();
        }
    }

    /// Drops all staged payloads.
    pub(super) fn clear_staged(&mut self) {
        self.staged.clear();
    }

    /// Drops the entries before `keep_from`, which may be at most one past the last.
    pub(super) fn compact(&mut self, keep_from: Index) {
        if keep_from.0 > self.first() && keep_from.0 <= self.last() + 1 {
            self.drop_front(keep_from.0 - 1);
        }
    }

    /// Payloads above `index` must stay in memory: they are not yet persisted, or about to be applied.
    pub(super) fn pin_after(&mut self, index: Index) {
        self.pinned_after = index.0;
        self.evict();
    }

    /// Drops the entries up to and including `new_before`, keeping only that entry's term.
    fn drop_front(&mut self, new_before: u64) {
        let term = self.term_at(Index(new_before)).unwrap_or_default();
        while self.before.0 < new_before
            && let Some(shape) = self.shapes.pop_front()
        {
            self.kept_bytes -= shape.len();
            if self.cache.len() > self.shapes.len() {
                self.cache.drop_first();
            }
            self.before.0 += 1;
        }
        self.before.1 = term.0;
        self.fingerprints.drop_front(Index(new_before.saturating_sub(FINGERPRINTS_KEPT)));
        let first = self.first();
        while self.runs.get(1).is_some_and(|&(start, _)| start <= first) {
            self.runs.pop_front();
        }
        if self.shapes.is_empty() {
            self.runs.clear();
        } else if let Some(run) = self.runs.front_mut() {
            run.0 = first;
        }
    }

    fn push(&mut self, term: u64, kind: EntryKind, payload: Payload) {
        let index = self.last() + 1;
        self.shapes.push_back(Shape::new(kind, payload.len()));
        if self.runs.back().is_none_or(|&(_, last)| last != term) {
            self.runs.push_back((index, term));
        }
        self.kept_bytes += payload.len() as u64;
        let entry = Entry { index: Index(index), term: Term(term), kind, payload };
        self.fingerprints.push(&entry);
        self.cache.push(entry.payload);
        self.evict();
    }

    fn first_cached(&self) -> u64 {
        self.last() + 1 - self.cache.len() as u64
    }
}

/// The content of a barrier entry.
pub(super) fn barrier() -> Payload {
    Payload::from_bytes(&[0; 8])
}

#[cfg(test)]
mod tests;
