//! Batch: the merged pages of a group's finished statements, on top of the group's transaction.
//!
//! Invariants: a statement's result is that of the commit that carries its pages and all that it has read. A flush does
//! not change what the running statement reads. After a failure nothing more is read or committed.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use super::{SeededBug, has_bug};
use crate::base::error::{VfsError, code};
use crate::pages::Pages;

/// Pages with which a batch is full. A larger statement gets its own commit, since it may be refused for its size.
pub(super) const PAGES_MAX: usize = 256;

/// Where a finished statement gets its result.
pub type Receipt = Receiver<Result<(), VfsError>>;

/// A write transaction on the leader.
pub trait Transaction {
    /// False once the write lock is known to be gone.
    fn is_open(&self) -> bool;

    fn read(&mut self, page: u32) -> Result<&[u8], VfsError>;

    /// Returns once a majority has the pages.
    fn write(&mut self, n_pages: u32, pages: Pages, keeps_lock: bool) -> Result<(), VfsError>;

    /// Gives the write lock back. Fails if the version that was read is lost.
    fn unlock(&mut self) -> Result<(), VfsError>;
}

pub struct Batch<T> {
    transaction: T,
    pages: Pages,
    n_pages: u32,
    statements: Vec<SyncSender<Result<(), VfsError>>>,
    has_failed: bool,
}

impl<T: Transaction> Batch<T> {
    /// `n_pages`: the page count of the transaction's version.
    pub fn new(transaction: T, n_pages: u32) -> Self {
        Self { transaction, pages: Pages::new(), n_pages, statements: Vec::new(), has_failed: false }
    }

    pub fn transaction(&self) -> &T {
        &self.transaction
    }

    /// Only after a flush.
    pub fn into_transaction(self) -> T {
        self.transaction
    }

    pub fn n_pages(&self) -> u32 {
        self.n_pages
    }

    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        self.check()?;
        match self.pages.get(&page).filter(|_| !has_bug(SeededBug::ReadsBelowBatch)) {
            Some(image) => Ok(image),
            None => self.transaction.read(page),
        }
    }

    /// The running statement has ended, with a new page count and pages unless it has changed nothing.
    pub fn add(&mut self, changes: Option<(u32, Pages)>) -> Receipt {
        let (sender, receipt) = sync_channel(1);
        if let Some((n_pages, pages)) = changes {
            if pages.len() > PAGES_MAX && !has_bug(SeededBug::MergesLargeStatement) {
                self.flush();
            }
            if n_pages < self.n_pages && !has_bug(SeededBug::KeepsCutPages) {
                self.pages.retain(|page, _| *page <= n_pages);
            }
            self.pages.extend(pages);
            self.n_pages = n_pages;
        } else if has_bug(SeededBug::EarlyResult) {
            tell([sender], &Ok(()));
            return receipt;
        }
        self.statements.push(sender);
        receipt
    }

    /// Whether another statement may run. Not without pages: no flush could answer those that wait.
    pub fn takes_more(&self) -> bool {
        (1..PAGES_MAX).contains(&self.pages.len()) && self.check().is_ok()
    }

    /// Commits the finished statements, and keeps the write lock for the running one: that may take long, or even wait
    /// for one of them.
    pub fn flush(&mut self) {
        if self.pages.is_empty() || has_bug(SeededBug::NoFlush) {
            return;
        }
        let (pages, statements) = (std::mem::take(&mut self.pages), std::mem::take(&mut self.statements));
        let checked = self.check();
        // Also if the commit panics.
        self.has_failed = true;
        let result = checked.and_then(|()| self.transaction.write(self.n_pages, pages, true));
        self.has_failed = result.is_err();
        tell(statements, &result);
    }

    /// Returns once all that the running statement has read is committed. `confirm` does that for the transaction's version.
    pub fn confirm(&mut self, confirm: impl FnOnce(&mut T) -> Result<(), VfsError>) -> Result<(), VfsError> {
        self.flush();
        self.check()?;
        confirm(&mut self.transaction).inspect_err(|_| self.has_failed = true)
    }

    /// Commits the rest, and gives the write lock back. `ended` gets the transaction and whether it has failed, before
    /// any statement gets its result.
    pub fn finish(mut self, ended: impl FnOnce(T, bool)) {
        let result = match self.check() {
            Ok(()) if self.pages.is_empty() => self.transaction.unlock(),
            Ok(()) => self.transaction.write(self.n_pages, self.pages, false),
            Err(error) => {
                let _fails_anyway = self.transaction.unlock();
                Err(error)
            }
        };
        ended(self.transaction, result.is_err());
        tell(self.statements, &result);
    }

    fn check(&self) -> Result<(), VfsError> {
        if self.transaction.is_open() && (!self.has_failed || has_bug(SeededBug::IgnoresFailure)) {
            return Ok(());
        }
        let text =
            "not committed: the leader, or a commit that this statement built on, was lost: run it again";
        Err(VfsError::new(code::IOERR, text))
    }
}

fn tell(
    statements: impl IntoIterator<Item = SyncSender<Result<(), VfsError>>>,
    result: &Result<(), VfsError>,
) {
    for statement in statements {
        let _gone_only_after_a_panic = statement.send(result.clone());
    }
}
