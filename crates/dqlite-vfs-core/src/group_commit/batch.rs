//! Batch: the merged pages of a group's finished statements, on top of the group's transaction.
//!
//! Invariants: a statement gets the result of the commit that contains its pages and everything that it read.
//! A flush does not change what the running statement reads. After a failure, nothing more is read or
//! committed.
//!
//! A worker's statement runs in another process, which may outlive this one. So the worker is told each
//! commit ID before its statement is sent under that ID, and no commit without the statement uses an ID that
//! the worker was told. The worker can therefore find its outcome from the last ID that it knows.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use dqlite_wire::CommitId;

use super::{SeededBug, has_bug};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;
use crate::pages::version::Version;
use crate::session::ChooseId;

/// The number of pages at which a batch is full. A larger statement gets its own commit, since the leader may
/// refuse it for its size.
pub const PAGES_MAX: usize = 256;

/// On success, the version that has the statement's changes, if it is known.
type StatementResult = Result<Option<Version>, VfsError>;

/// Where a finished statement gets its result.
pub type Receipt = Receiver<StatementResult>;

/// Sends a commit ID to a worker without blocking. Returns false if the worker might continue without having
/// received it.
pub type Announce = Box<dyn Fn(CommitId) -> bool + Send>;

struct Worker {
    /// The commit ID that the worker was given when its statement began.
    promised: CommitId,
    announce: Announce,
}

/// A finished statement that is waiting for its commit.
struct Waiting {
    result: SyncSender<StatementResult>,
    worker: Option<Worker>,
}

/// A write transaction on the leader.
pub trait Transaction {
    /// False once the write lock is known to be gone.
    fn is_open(&self) -> bool;

    fn read(&mut self, page: u32) -> Result<&[u8], VfsError>;

    /// Whether [`Self::read`] needs no request for this page.
    fn has(&mut self, page: u32) -> bool;

    /// Returns once a majority has the pages.
    fn write(&mut self, n_pages: u32, pages: Pages, keeps_lock: bool, ids: ChooseId<'_>) -> StatementResult;

    /// Releases the write lock. Fails if the version that was read is lost.
    fn unlock(&mut self) -> Result<(), VfsError>;
}

pub struct Batch<T> {
    transaction: T,
    pages: Pages,
    n_pages: u32,
    statements: Vec<Waiting>,
    has_failed: bool,
    /// No statement has changed the version on which the transaction began.
    is_unchanged: bool,
    /// The ID for the first attempt at the group's final commit. Workers receive it in advance, which saves
    /// one message each.
    promised: Option<CommitId>,
    /// Set while the running statement is a worker's.
    running: Option<Worker>,
}

impl<T: Transaction> Batch<T> {
    /// `n_pages`: the page count of the transaction's version.
    pub fn new(transaction: T, n_pages: u32) -> Self {
        Self {
            transaction,
            pages: Pages::new(),
            n_pages,
            statements: Vec::new(),
            has_failed: false,
            is_unchanged: true,
            promised: None,
            running: None,
        }
    }

    pub fn transaction(&self) -> &T {
        &self.transaction
    }

    /// Hands the transaction to the running statement, with the function that chooses the IDs of its commit. Call this
    /// only after a flush: pending pages and statements are dropped.
    pub fn into_transaction(self) -> (T, impl FnMut(CommitId) -> Result<CommitId, VfsError>) {
        let Self { transaction, mut promised, running, .. } = self;
        (transaction, move |random| announce_to(promised.take().unwrap_or(random), running.iter()))
    }

    pub fn n_pages(&self) -> u32 {
        self.n_pages
    }

    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        self.check()?;
        match self.pages.get(&page) {
            Some(image) if !has_bug(SeededBug::ReadsBelowBatch) => Ok(image),
            _ => self.transaction.read(page),
        }
    }

    /// Like [`Self::page`], but returns `None` if the page would have to be fetched from the leader.
    pub fn cached_page(&mut self, page: u32) -> Option<&[u8]> {
        if self.pages.contains_key(&page) || self.transaction.has(page) { self.page(page).ok() } else { None }
    }

    /// The pages that [`Self::page`] does not read from the transaction.
    pub fn pending(&self) -> BTreeSet<u32> {
        self.pages.keys().copied().collect()
    }

    pub fn is_unchanged(&self) -> bool {
        self.is_unchanged
    }

    /// Marks the running statement as a worker's. Returns the ID that its commit will have, unless another is
    /// announced later.
    pub fn promise(&mut self, random: CommitId, announce: Announce) -> CommitId {
        let promised = *self.promised.get_or_insert(random);
        self.running = Some(Worker { promised, announce });
        promised
    }

    /// Discards the promised ID, because the running statement will be added without changes that its worker
    /// may believe it has delivered.
    pub fn withdraw_promise(&mut self) {
        self.running = None;
        if !has_bug(SeededBug::KeepsPromise) {
            self.promised = None;
        }
    }

    /// Adds the statement that has just ended. `changes` has the new page count and the changed pages, if
    /// any.
    pub fn add(&mut self, changes: Option<(u32, Pages)>) -> Receipt {
        let (result, receipt) = sync_channel(1);
        let statement = Waiting { result, worker: self.running.take() };
        if let Some((n_pages, pages)) = changes {
            if pages.len() > PAGES_MAX && !has_bug(SeededBug::MergesLargeStatement) {
                self.flush();
            }
            if n_pages < self.n_pages && !has_bug(SeededBug::KeepsCutPages) {
                self.pages.retain(|page, _| *page <= n_pages);
            }
            self.pages.extend(pages);
            self.n_pages = n_pages;
            self.is_unchanged = false;
        } else if has_bug(SeededBug::EarlyResult) {
            send_results([statement], &Ok(None));
            return receipt;
        }
        self.statements.push(statement);
        receipt
    }

    /// Whether another statement may run in this batch. A batch without pages accepts none, because a flush
    /// would have nothing to commit and so could not release the waiting statements.
    pub fn takes_more(&self) -> bool {
        (1..PAGES_MAX).contains(&self.pages.len()) && self.check().is_ok()
    }

    /// Commits the finished statements, but keeps the write lock for the running one, which may take a long
    /// time or even be waiting for one of them.
    pub fn flush(&mut self) {
        if self.pages.is_empty() || has_bug(SeededBug::NoFlush) {
            return;
        }
        let pages = std::mem::take(&mut self.pages);
        let statements = std::mem::take(&mut self.statements);
        let checked = self.check();
        // Set in advance, in case the commit panics.
        self.has_failed = true;
        // Keep the promised ID for the final commit, since this one does not contain the running statement.
        let mut promised = if has_bug(SeededBug::FlushesAsPromised) { self.promised.take() } else { None };
        let mut ids = |random| announce(promised.take().unwrap_or(random), &statements);
        let result = checked.and_then(|()| self.transaction.write(self.n_pages, pages, true, &mut ids));
        self.has_failed = result.is_err();
        send_results(statements, &result);
    }

    /// Returns once all that the running statement has read is committed. `confirm` does that for the transaction's version.
    pub fn confirm(&mut self, confirm: impl FnOnce(&mut T) -> Result<(), VfsError>) -> Result<(), VfsError> {
        self.flush();
        self.check()?;
        confirm(&mut self.transaction).inspect_err(|_| self.has_failed = true)
    }

    /// Commits the remaining statements and releases the write lock. Before any statement gets its result,
    /// `ended` is called with the transaction and whether it failed.
    pub fn finish(mut self, ended: impl FnOnce(T, bool)) {
        let result = match self.check() {
            Ok(()) if self.pages.is_empty() => self.transaction.unlock().map(|()| None),
            Ok(()) => {
                let mut ids = |random| announce(self.promised.take().unwrap_or(random), &self.statements);
                self.transaction.write(self.n_pages, self.pages, false, &mut ids)
            }
            Err(error) => {
                let _fails_anyway = self.transaction.unlock();
                Err(error)
            }
        };
        ended(self.transaction, result.is_err());
        send_results(self.statements, &result);
    }

    /// Fails once nothing more can be read or committed.
    pub fn check(&self) -> Result<(), VfsError> {
        if self.transaction.is_open() && (!self.has_failed || has_bug(SeededBug::IgnoresFailure)) {
            return Ok(());
        }
        let text =
            "not committed: the leader, or a commit that this statement built on, was lost: run it again";
        Err(VfsError::new(code::IOERR, text))
    }
}

/// Returns `id` once the workers of all these statements know it.
fn announce(id: CommitId, statements: &[Waiting]) -> Result<CommitId, VfsError> {
    announce_to(id, statements.iter().filter_map(|statement| statement.worker.as_ref()))
}

fn announce_to<'a>(
    id: CommitId,
    mut workers: impl Iterator<Item = &'a Worker>,
) -> Result<CommitId, VfsError> {
    if has_bug(SeededBug::NoAnnouncement) || workers.all(|it| it.promised == id || (it.announce)(id)) {
        return Ok(id);
    }
    Err(VfsError::new(code::IOERR, "not committed: a worker of its group takes no messages: run it again"))
}

fn send_results(statements: impl IntoIterator<Item = Waiting>, result: &StatementResult) {
    for statement in statements {
        let _gone_only_after_a_panic = statement.result.send(result.clone());
    }
}
