//! A large transaction on its way into the log: its staged pages are read, and become one entry or several.
//!
//! Only a few parts are in memory at a time. The entry that commits them is proposed once all are committed. So until
//! then the leader knows that no other node can complete the transaction.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::{CommitId, Index, PageNo, Payload, SLOT_BYTES, Term, VersionSeq, bytes_of_slots, limits};
use crate::codec::command::{Step, encode_step, with_commit_ids};
use crate::engine::DatabaseId;
use crate::pages::{Database, Page, PageError, StagedPages};

type Pages = Vec<(PageNo, Page)>;

/// The sizes that decide how a large transaction enters the log, in bytes of pages. Only tests change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartSizes {
    /// A larger transaction is staged. It enters the log in parts if all replicas have a memory budget.
    pub staged_above: u64,
    /// A larger one does so without a budget too. So does any that does not fit one entry.
    pub unbudgeted_above: u64,
    pub part: usize,
}

impl Default for PartSizes {
    fn default() -> Self {
        Self {
            staged_above: limits::STAGED_ABOVE_BYTES,
            unbudgeted_above: u64::MAX,
            part: limits::PART_BYTES,
        }
    }
}

impl PartSizes {
    /// For tests: parts of this many pages, for every transaction that has more.
    pub fn of_pages(pages: usize) -> Self {
        let above = bytes_of_slots(pages);
        Self { staged_above: above, unbudgeted_above: above, part: pages.saturating_mul(SLOT_BYTES) }
    }
}

/// When a transaction is split, and how.
#[derive(Clone, Copy, Debug)]
pub struct Splitting {
    /// A transaction with more bytes of pages than this enters the log in parts.
    pub above: u64,
    pub part_bytes: usize,
}

/// Staged pages that the proposer needs next.
#[derive(Debug)]
pub struct StagedRead {
    of: (DatabaseId, VersionSeq),
    pages: Arc<StagedPages>,
    after: PageNo,
    count: usize,
}

/// The result of a [`StagedRead`].
#[derive(Debug)]
pub struct StagedResult {
    pub of: (DatabaseId, VersionSeq),
    pub pages: Result<Pages, PageError>,
}

impl StagedRead {
    /// The database and the version of the transaction.
    pub fn of(&self) -> (DatabaseId, VersionSeq) {
        self.of
    }

    /// Whether [`Self::run`] may have to wait for the disk.
    pub fn may_block(&self) -> bool {
        self.pages.has_store()
    }

    pub fn run(self) -> StagedResult {
        StagedResult { of: self.of, pages: self.pages.read_after(self.after, self.count) }
    }
}

/// What to propose next for a large transaction.
pub(super) enum Next {
    Part(Payload),
    /// The entry that commits the transaction.
    Last(Payload),
}

#[derive(Debug)]
pub(super) struct LargeTransaction {
    pub(super) db: DatabaseId,
    pub(super) seq: VersionSeq,
    database: Arc<Database>,
    staged: Arc<StagedPages>,
    /// Page 1, if it has changed. It goes into the last entry.
    first: Pages,
    ids: Vec<CommitId>,
    /// The pages of each read; `usize::MAX` for a single entry. It is decided at the first read.
    pages_per_read: Option<usize>,
    is_reading: bool,
    /// The last page that was read, and the number of those pages.
    read_to: PageNo,
    read_count: usize,
    unproposed: VecDeque<Pages>,
    /// The parts in the log, and how many of them are committed.
    parts: Vec<Index>,
    term: Term,
    committed: usize,
}

impl LargeTransaction {
    pub(super) fn new(
        (db, seq): (DatabaseId, VersionSeq),
        database: Arc<Database>,
        (first, staged): (Pages, Arc<StagedPages>),
        ids: Vec<CommitId>,
    ) -> Self {
        Self {
            db,
            seq,
            database,
            staged,
            first,
            ids,
            pages_per_read: None,
            is_reading: false,
            read_to: PageNo(0),
            read_count: 0,
            unproposed: VecDeque::new(),
            parts: Vec::new(),
            term: Term(0),
            committed: 0,
        }
    }

    fn bytes_of(&self, pages: usize) -> u64 {
        pages as u64 * u64::from(self.database.page_size())
    }

    fn is_read(&self) -> bool {
        self.read_count >= self.staged.count()
    }

    pub(super) fn poll_read(&mut self, splitting: impl FnOnce() -> Splitting) -> Option<StagedRead> {
        let in_memory = self.unproposed.len() + self.parts.len() - self.committed;
        if self.is_reading || self.is_read() || in_memory >= limits::PARTS_IN_FLIGHT_MAX {
            return None;
        }
        let bytes = self.bytes_of(self.staged.count() + self.first.len());
        let page_bytes = self.database.page_size() as usize;
        let count = *self.pages_per_read.get_or_insert_with(|| {
            let Splitting { above, part_bytes } = splitting();
            if bytes > above { (part_bytes / page_bytes).max(1) } else { usize::MAX }
        });
        self.is_reading = true;
        let pages = Arc::clone(&self.staged);
        Some(StagedRead { of: (self.db, self.seq), pages, after: self.read_to, count })
    }

    pub(super) fn handle_read(&mut self, pages: Pages) {
        self.is_reading = false;
        self.read_to = pages.last().map_or(self.read_to, |(no, _)| *no);
        self.read_count += pages.len();
        self.unproposed.push_back(pages);
    }

    /// The next entry. [`Self::handle_proposed`] must follow for a part before this is called again.
    pub(super) fn next(&mut self) -> Option<Next> {
        let count = u32::try_from(self.staged.count()).unwrap_or(u32::MAX);
        let (step, more) = match self.unproposed.pop_front() {
            Some(pages) if self.pages_per_read == Some(usize::MAX) => (Step::Whole, pages),
            Some(pages) => {
                let step = Step::Part { first: self.parts.first().copied(), count };
                return Some(Next::Part(self.encode(&step, pages)));
            }
            None if self.is_read() && self.committed == self.parts.len() => {
                (Step::Commit { parts: std::mem::take(&mut self.parts), count }, Vec::new())
            }
            None => return None,
        };
        self.database.note_logged(self.seq);
        let pages = std::mem::take(&mut self.first).into_iter().chain(more).collect();
        Some(Next::Last(with_commit_ids(self.encode(&step, pages), &self.ids)))
    }

    fn encode(&self, step: &Step, pages: Pages) -> Payload {
        let pages = pages.into_iter().map(|(no, page)| (no, page.into_shared())).collect();
        encode_step(step, self.database.name(), self.database.page_size(), pages)
    }

    pub(super) fn handle_proposed(&mut self, index: Index, term: Term) {
        self.parts.push(index);
        self.term = term;
    }

    /// Returns all staged pages if the committed entry is the next part.
    pub(super) fn handle_committed(&mut self, index: Index, term: Term) -> Option<Arc<StagedPages>> {
        let is_next = self.parts.get(self.committed) == Some(&index) && self.term == term;
        self.committed += usize::from(is_next);
        is_next.then(|| Arc::clone(&self.staged))
    }

    /// The index and term of the first part, if it is in the log.
    pub(super) fn beginning(&self) -> Option<(Index, Term)> {
        Some((*self.parts.first()?, self.term))
    }
}
