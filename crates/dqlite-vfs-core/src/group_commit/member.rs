//! Runs one connection's transactions on the leader, either in its own session or in a group's. Its own
//! session is idle while it is in a group.
//!
//! Invariant: a statement reads nothing after passing the group on to the next statement. If it may need to
//! read more, it ends the group and takes over the group's connection instead.

mod for_worker;

use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use dqlite_formats::btree::header::{COOKIE, field};
use dqlite_wire::CommitId;

use super::writers::{Group, POLL_INTERVAL, Writers};
use super::{Order, Receipt, Transaction};
use crate::base::error::{VfsError, code};
use crate::base::lock;
use crate::base::program::Probe;
use crate::pages::Pages;
use crate::pages::version::Version;
use crate::session::{ChangedPages, ChooseId, Counts, LeaderSession, Leadership};
pub use for_worker::Grant;

pub struct GroupMember {
    session: LeaderSession,
    /// Counters for the work done in groups.
    counts: Counts,
    writers: Option<Arc<Writers>>,
    role: Role,
    /// The last attempt outside a group failed. Retries skip the queue, or each would prolong the busy
    /// timeout.
    retries_alone: bool,
    /// The version that contains this member's last statement in a group, if known.
    committed: Option<Version>,
}

enum Role {
    None,
    Alone {
        _counted: Arc<()>,
    },
    Running(Statement),
    /// The statement has ended, and its version is gone.
    Left,
}

/// A statement that runs in a group.
struct Statement {
    writers: Arc<Writers>,
    group: Arc<Group>,
    version: Version,
    since: Instant,
    /// The page that was read last.
    image: Vec<u8>,
    /// Whether SQLite may read after releasing the write lock.
    keeps_reading: bool,
    /// The process's other writers wait for this statement in the queue, and not at the leader.
    holds_queue: bool,
}

fn statement_ended() -> VfsError {
    VfsError::new(code::IOERR, "the statement has ended, and its version is no longer kept")
}

impl GroupMember {
    pub fn new(session: LeaderSession) -> Self {
        Self {
            session,
            counts: Counts::default(),
            writers: None,
            role: Role::None,
            retries_alone: false,
            committed: None,
        }
    }

    pub fn close(self) {
        // Drop this first. It may put the groups' sessions into the pool, and the next connection takes the
        // session that was added last, which should be ours.
        drop(self.writers);
        self.session.close();
    }

    pub fn session(&self) -> &LeaderSession {
        &self.session
    }

    /// Fails while the open transaction is a group's.
    pub fn session_mut(&mut self) -> Result<&mut LeaderSession, VfsError> {
        if self.is_joined() { Err(statement_ended()) } else { Ok(&mut self.session) }
    }

    pub fn counts(&self) -> Counts {
        let own = self.session.counts();
        let Counts { begins, reads, commits, .. } = self.counts;
        Counts {
            begins: own.begins + begins,
            reads: own.reads + reads,
            commits: own.commits + commits,
            ..own
        }
    }

    pub fn version(&self) -> Option<Version> {
        match &self.role {
            Role::None | Role::Alone { .. } => self.session.version(),
            Role::Running(statement) => Some(statement.version),
            Role::Left => None,
        }
    }

    /// Whether the open transaction began in a group.
    pub fn is_joined(&self) -> bool {
        matches!(self.role, Role::Running(_) | Role::Left)
    }

    /// Commits the pages. The new version becomes the current one, unless it is lost or stays with a group.
    pub fn commit(&mut self, n_pages: u32, pages: ChangedPages) -> Result<(), VfsError> {
        if !self.is_joined() {
            return self.session.commit(n_pages, pages, false);
        }
        if pages.is_large() {
            let mut choose_id = self.take_over_group()?;
            self.session.commit_with_ids(n_pages, pages, false, &mut choose_id)?;
            self.committed = self.session.version();
            return Ok(());
        }
        let pages = pages.into_memory();
        // A schema change ends the group. No other connection may parse a schema that can still be lost,
        // because its cookie would then be reused.
        if self.page(1).ok().map(|first| field(first, COOKIE))
            != pages.get(&1).map(|first| field(first, COOKIE))
        {
            self.note_statement_end(|| true);
        }
        self.leave_group(Some((n_pages, pages)))
    }

    /// Deletes the database, which takes a commit of its own.
    pub fn delete(&mut self) -> Result<(), VfsError> {
        if self.is_joined() {
            let _a_deletion_has_no_id = self.take_over_group()?;
        }
        self.session.delete()
    }

    /// Commits the group's earlier statements, and moves its transaction to the member's own session. Returns the
    /// function that chooses the IDs of that transaction's commit.
    fn take_over_group(
        &mut self,
    ) -> Result<impl FnMut(CommitId) -> Result<CommitId, VfsError> + use<>, VfsError> {
        self.confirm().inspect_err(|_| drop(self.leave_group(None)))?;
        let Role::Running(Statement { writers, group, holds_queue, .. }) =
            std::mem::replace(&mut self.role, Role::Left)
        else {
            return Err(statement_ended());
        };
        let batch = lock(&group.batch).take().ok_or_else(statement_ended)?;
        let (mut session, choose_id) = batch.into_transaction();
        self.session.exchange(&mut session);
        self.role = Role::None;
        if holds_queue {
            writers.give_up_group(true);
        }
        Ok(choose_id)
    }

    /// See [`LeaderSession::confirm`].
    pub fn confirm(&mut self) -> Result<(), VfsError> {
        let Role::Running(statement) = &self.role else { return self.session_mut()?.confirm() };
        self.session.check_own()?;
        lock(&statement.group.batch).as_mut().ok_or_else(statement_ended)?.confirm(LeaderSession::confirm)
    }

    /// See [`LeaderSession::end`].
    pub fn end(&mut self) -> Result<(), VfsError> {
        if self.is_joined() { self.leave_group(None) } else { self.session.end() }
    }

    /// No transaction is open.
    pub fn release(&mut self) {
        self.role = Role::None;
        self.session.release();
    }

    /// Whether the next write may queue for a group. A session that writes in close succession may have the lock already.
    pub fn may_queue(&self) -> bool {
        !self.session.has_streak() && !self.retries_alone && self.session.is_own()
    }

    /// Begins a write: in a group, if it is provisional and others of this process are writing.
    pub fn begin_write(&mut self, is_single: bool, wait: Duration) -> Result<(), VfsError> {
        let leadership = if self.session.target().is_provisional { self.session.leadership() } else { None };
        let Some(writers) = leadership.and_then(|leadership| self.writers(leadership)) else {
            return self.session.begin_write(is_single, wait);
        };
        writers.note_write(0);
        let order = if self.may_queue() { writers.wait_for_order() } else { Order::Alone };
        if !self.join(&writers, order, wait)? {
            let role = Role::Alone { _counted: writers.count_alone() };
            self.retries_alone = true;
            self.session.begin_write(is_single, wait)?;
            self.role = role;
            self.retries_alone = false;
        }
        Ok(())
    }

    /// Follows an order of the queue. Returns whether the statement runs in a group now.
    fn join(
        &mut self,
        writers: &Arc<Writers>,
        order: Order<Arc<Group>>,
        wait: Duration,
    ) -> Result<bool, VfsError> {
        let group = match order {
            Order::Alone => None,
            Order::Open => {
                writers.open(&mut self.session, wait).map_err(|error| self.session.failed(error))?
            }
            Order::Run(group) => Some(group),
            Order::Busy => return Err(self.session.failed(VfsError::new(code::BUSY, "database is locked"))),
        };
        let Some(group) = group else { return Ok(false) };
        let version =
            group.base.changed_in_group(lock(&group.batch).as_ref().ok_or_else(statement_ended)?.n_pages());
        let writers = Arc::clone(writers);
        let since = Instant::now();
        let image = Vec::new();
        self.role = Role::Running(Statement {
            writers,
            group,
            version,
            since,
            image,
            keeps_reading: true,
            holds_queue: true,
        });
        self.session.expire();
        self.counts.begins += 1;
        Ok(true)
    }

    fn writers(&mut self, leadership: Leadership) -> Option<Arc<Writers>> {
        let pid = std::process::id();
        if !self.writers.as_ref().is_some_and(|writers| writers.is_of(pid, leadership)) {
            self.writers = Writers::find(pid, self.session.target(), leadership);
        }
        self.writers.clone()
    }

    /// Called when SQLite commits or rolls back. `keeps_reading` returns whether it may read before its next
    /// transaction.
    pub fn note_statement_end(&mut self, keeps_reading: impl FnOnce() -> bool) {
        if let Role::Running(statement) = &mut self.role {
            statement.keeps_reading = keeps_reading();
        }
    }

    /// See [`LeaderSession::watch`].
    pub fn watch(&self, probe: Option<Probe>) {
        self.with_active(|session| session.watch(probe));
    }

    pub fn note_use(&self) {
        self.with_active(LeaderSession::note_use);
    }

    /// Calls `act` with the session of the open transaction.
    fn with_active(&self, act: impl FnOnce(&LeaderSession)) {
        let Role::Running(statement) = &self.role else { return act(&self.session) };
        if self.session.is_own()
            && let Some(batch) = &*lock(&statement.group.batch)
        {
            act(batch.transaction());
        }
    }

    /// The image of a page of the current version.
    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        if !self.is_joined() {
            return self.session.page(page);
        }
        self.session.check_own()?;
        let Role::Running(statement) = &mut self.role else { return Err(statement_ended()) };
        let mut batch = lock(&statement.group.batch);
        let batch = batch.as_mut().ok_or_else(statement_ended)?;
        // Flush on behalf of the waiting statements, which can rarely take the mutex while this one fetches
        // page after page.
        if statement.since.elapsed() >= POLL_INTERVAL {
            batch.flush();
        }
        let before = batch.transaction().counts().reads;
        batch.page(page)?.clone_into(&mut statement.image);
        self.counts.reads += batch.transaction().counts().reads - before;
        Ok(&statement.image)
    }

    /// Ends the statement, and waits until its changes and all that it has read are committed.
    fn leave_group(&mut self, changes: Option<(u32, Pages)>) -> Result<(), VfsError> {
        let Role::Running(statement) = std::mem::replace(&mut self.role, Role::Left) else {
            return Err(statement_ended());
        };
        if !self.session.is_own() {
            // We are in a forked child, and the group belongs to the parent.
            std::mem::forget(statement);
            return if changes.is_some() { self.session.check_own() } else { Ok(()) };
        }
        let Statement { writers, group, keeps_reading, holds_queue, .. } = statement;
        let commits = changes.is_some();
        // With `stale`, keep the version that a statement without changes has read, so that later reads see
        // nothing older.
        let keeps_reading = keeps_reading || (!commits && !self.session.releases());
        let added = lock(&group.batch).as_mut().map(|batch| (batch.add(changes), batch.takes_more()));
        let (receipt, takes_more) = added.ok_or_else(statement_ended)?;
        let next = (takes_more && !keeps_reading).then(|| Arc::clone(&group));
        let is_passed_on = holds_queue && writers.handle(|queue, now| queue.handle_statement_end(next, now));
        if !is_passed_on {
            let batch = lock(&group.batch).take().ok_or_else(statement_ended)?;
            batch.finish(|mut session, has_failed| {
                if keeps_reading && !has_failed {
                    self.session.exchange(&mut session);
                    self.role = Role::None;
                }
                writers.keep(session);
                if holds_queue {
                    writers.handle(|queue, now| queue.handle_finished(has_failed, now));
                }
            });
        }
        self.committed =
            self.wait_for_result(&group, &receipt).map_err(|error| self.session.failed(error))?;
        self.counts.commits += u64::from(commits);
        Ok(())
    }

    fn wait_for_result(&self, group: &Group, receipt: &Receipt) -> Result<Option<Version>, VfsError> {
        loop {
            match receipt.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) => {
                    if let Ok(Some(batch)) = group.batch.try_lock().as_deref_mut() {
                        batch.flush();
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    let text = "commit in doubt: the thread that sent it has panicked";
                    return Err(VfsError::new(code::IN_DOUBT, text));
                }
            }
        }
    }
}

impl Transaction for LeaderSession {
    fn is_open(&self) -> bool {
        self.has_lock()
    }

    fn read(&mut self, page: u32) -> Result<&[u8], VfsError> {
        self.page(page)
    }

    fn has(&mut self, page: u32) -> bool {
        self.has_page(page)
    }

    fn write(
        &mut self,
        n_pages: u32,
        pages: Pages,
        keeps_lock: bool,
        ids: ChooseId<'_>,
    ) -> Result<Option<Version>, VfsError> {
        self.commit_with_ids(n_pages, pages.into(), keeps_lock, ids)?;
        Ok(self.version())
    }

    fn unlock(&mut self) -> Result<(), VfsError> {
        self.end()
    }
}
