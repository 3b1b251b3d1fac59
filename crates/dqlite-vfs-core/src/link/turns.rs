//! A link's part in [turns](crate::turn). While its statement runs in one, the link's own connection and pages rest.
//!
//! Invariant: a statement that has passed the turn on reads nothing more. One that may have to ends the turn, and takes
//! over its connection.

use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, PageSet};

use super::writers::{CHECK, Lineage, Turn, Writers, lock};
use super::{HIDDEN, Line, Link};
use crate::trouble::{Trouble, code};
use crate::turn::{Order, Pages, Receipt, Transaction};
use crate::version::Version;

#[derive(Default)]
pub(super) struct Turns {
    /// Whether the connection's leader can keep the write lock over a commit, without which there are no turns.
    is_offered: bool,
    lineage: Option<Lineage>,
    writers: Option<Arc<Writers>>,
    role: Role,
    /// The last try outside a turn has failed. Its repetitions skip the queue, or each would prolong the busy timeout.
    retries_alone: bool,
}

#[derive(Default)]
enum Role {
    #[default]
    None,
    Alone {
        _counted: Arc<()>,
    },
    Running(Statement),
    /// The statement has ended, and its version is gone.
    Left,
}

/// A statement that runs in a turn.
struct Statement {
    writers: Arc<Writers>,
    turn: Arc<Turn>,
    version: Version,
    since: Instant,
    /// The page that was read last.
    image: Vec<u8>,
    /// Whether SQLite may read after it has given the write lock back.
    reads_on: bool,
}

impl Turns {
    /// The link has another connection, or none.
    pub(super) fn handle_connection(&mut self, is_offered: bool) {
        (self.is_offered, self.lineage) = (is_offered, None);
    }

    pub(super) fn handle_version(&mut self, set: &PageSet) {
        self.lineage = set.identity.filter(|_| self.is_offered).map(|it| (set.version.0, it.term, it.run));
    }

    /// No transaction is open.
    pub(super) fn handle_release(&mut self) {
        self.role = Role::None;
    }

    pub(super) fn handle_close(&mut self) {
        self.writers = None;
    }

    pub(super) fn is_offered(&self) -> bool {
        self.is_offered
    }

    pub(super) fn lineage(&self) -> Option<Lineage> {
        self.lineage
    }

    /// Whether the open transaction began in a turn.
    pub(super) fn is_joined(&self) -> bool {
        matches!(self.role, Role::Running(_) | Role::Left)
    }

    pub(super) fn version(&self) -> Option<Version> {
        if let Role::Running(statement) = &self.role { Some(statement.version) } else { None }
    }
}

pub(super) fn left() -> Trouble {
    Trouble::new(code::IOERR, "the statement has ended, and its version is no longer kept")
}

impl Link {
    /// Begins a statement that commits by itself and shows no row: in a turn, if others of this process are writing.
    pub fn begin_autocommit(&mut self, wait: Duration) -> Result<(), Trouble> {
        let Some(writers) = self.writers() else { return self.begin(HIDDEN, wait) };
        // A link that writes in close succession may have the lock already.
        let order = if self.forecast.has_streak() || self.turns.retries_alone || !self.is_own() {
            Order::Alone
        } else {
            writers.wait_for_order()
        };
        let turn = match order {
            Order::Alone => None,
            Order::Open => writers.open(self, wait).map_err(|trouble| self.failed(trouble))?,
            Order::Run(turn) => Some(turn),
            Order::Busy => return Err(self.failed(Trouble::new(code::BUSY, "database is locked"))),
        };
        let Some(turn) = turn else {
            let role = Role::Alone { _counted: writers.count_alone() };
            self.turns.retries_alone = true;
            self.begin(HIDDEN, wait)?;
            (self.turns.role, self.turns.retries_alone) = (role, false);
            return Ok(());
        };
        let version = turn.base.changed_in_turn(lock(&turn.batch).as_ref().ok_or_else(left)?.n_pages());
        let (since, image) = (Instant::now(), Vec::new());
        self.turns.role = Role::Running(Statement { writers, turn, version, since, image, reads_on: true });
        self.validated = None;
        self.counts.begins += 1;
        Ok(())
    }

    fn writers(&mut self) -> Option<Arc<Writers>> {
        let (pid, lineage) = (self.line.pid, self.turns.lineage?);
        if !self.turns.writers.as_ref().is_some_and(|writers| writers.is_of(pid, lineage)) {
            self.turns.writers = Writers::find(pid, &self.target, lineage);
        }
        self.turns.writers.clone()
    }

    /// SQLite commits or rolls back. `reads_on` tells whether it may read before its next transaction.
    pub fn note_statement_end(&mut self, reads_on: impl FnOnce() -> bool) {
        if let Role::Running(statement) = &mut self.turns.role {
            statement.reads_on = reads_on();
        }
    }

    /// Calls `act` with the line of the open transaction.
    pub(super) fn on_line(&self, act: impl FnOnce(&Line)) {
        let Role::Running(statement) = &self.turns.role else { return act(&self.line) };
        if self.is_own()
            && let Some(batch) = &*lock(&statement.turn.batch)
        {
            act(&batch.transaction().line);
        }
    }

    pub(super) fn page_in_turn(&mut self, page: u32) -> Result<&[u8], Trouble> {
        self.check_own()?;
        let Role::Running(statement) = &mut self.turns.role else { return Err(left()) };
        let mut batch = lock(&statement.turn.batch);
        let batch = batch.as_mut().ok_or_else(left)?;
        // Those that wait hardly get the mutex from a statement that fetches page after page.
        if statement.since.elapsed() >= CHECK {
            batch.flush();
        }
        let before = batch.transaction().counts.reads;
        batch.page(page)?.clone_into(&mut statement.image);
        self.counts.reads += batch.transaction().counts.reads - before;
        Ok(&statement.image)
    }

    /// Ends the statement, and waits until its changes and all that it has read are committed.
    pub(super) fn leave_turn(&mut self, changes: Option<(u32, Pages)>) -> Result<(), Trouble> {
        let Role::Running(statement) = std::mem::replace(&mut self.turns.role, Role::Left) else {
            return Err(left());
        };
        if !self.is_own() {
            // The turn stays with the parent.
            std::mem::forget(statement);
            return changes.map_or(Ok(()), |_| self.check_own());
        }
        let (Statement { writers, turn, reads_on, .. }, commits) = (statement, changes.is_some());
        // With `stale`, a later read must not go back behind what a statement without changes has found.
        let reads_on = reads_on || (!commits && !self.releases());
        let added = lock(&turn.batch).as_mut().map(|batch| (batch.add(changes), batch.takes_more()));
        let (receipt, takes_more) = added.ok_or_else(left)?;
        let next = (takes_more && !reads_on).then(|| Arc::clone(&turn));
        if !writers.handle(|queue, now| queue.handle_statement_end(next, now)) {
            let batch = lock(&turn.batch).take().ok_or_else(left)?;
            batch.finish(|mut link, has_failed| {
                if reads_on && !has_failed {
                    self.exchange_connections(&mut link);
                }
                writers.keep(link);
                writers.handle(|queue, now| queue.handle_finished(has_failed, now));
            });
        }
        self.wait_for_result(&turn, &receipt).map_err(|trouble| self.failed(trouble))?;
        self.counts.commits += u64::from(commits);
        Ok(())
    }

    fn wait_for_result(&self, turn: &Turn, receipt: &Receipt) -> Result<(), Trouble> {
        loop {
            match receipt.recv_timeout(CHECK) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => {
                    if let Ok(Some(batch)) = turn.batch.try_lock().as_deref_mut() {
                        batch.flush();
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    let text = "commit in doubt: the thread that sent it has panicked";
                    return Err(Trouble::new(self.target.code_in_doubt(), text));
                }
            }
        }
    }

    /// Takes over the connection, version and pages of a turn that has ended, for this link's own.
    fn exchange_connections(&mut self, other: &mut Self) {
        self.counts.connects += u64::from(self.turns.lineage != other.turns.lineage);
        self.turns.role = Role::None;
        std::mem::swap(self, other);
        std::mem::swap(&mut self.counts, &mut other.counts);
        std::mem::swap(&mut self.waits, &mut other.waits);
        std::mem::swap(&mut self.forecast, &mut other.forecast);
        std::mem::swap(&mut self.trouble, &mut other.trouble);
        std::mem::swap(&mut self.turns.writers, &mut other.turns.writers);
    }
}

impl Transaction for Link {
    fn is_open(&self) -> bool {
        self.access != Access::Read && self.version.is_some()
    }

    fn read(&mut self, page: u32) -> Result<&[u8], Trouble> {
        self.page(page)
    }

    fn write(&mut self, n_pages: u32, pages: Pages, keeps_lock: bool) -> Result<(), Trouble> {
        self.send_commit(n_pages, pages, keeps_lock)
    }

    fn unlock(&mut self) -> Result<(), Trouble> {
        self.end()
    }
}
