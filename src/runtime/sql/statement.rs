//! One statement: its parameters, the version it sees, the write lock, and how it ends.

use super::{SqlConn, slice};
use crate::base::Part;
use crate::codec::client::{Failure, OwnedParams, Param, failure};
use crate::pages::{CommitDenied, View, WriteLockError};
use crate::sqlite::{SqlError, Step, StmtId, ValueRef, codes, threads};
use crate::vfs::{self, ClientFile};

/// How often a statement that has read nothing yet is restarted on the newest version, before it waits for
/// the write lock.
const RESTARTS_MAX: usize = 3;

/// Reason why a statement did not run to its end.
pub(super) enum Halt {
    /// Another connection has the write lock; the statement had no effect.
    NeedsLock,
    Failed(Failure),
}

impl From<SqlError> for Halt {
    fn from(error: SqlError) -> Self {
        Self::Failed(failure_of(error))
    }
}

/// How to handle more values than the statement has parameters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TooMany {
    Ignored,
    Refused,
}

/// Reason why parameters were not bound.
pub(super) enum Unbound {
    /// The values do not fit the statement.
    Unfit,
    /// There is no memory for them.
    NoMemory,
}

impl Unbound {
    /// The failure for the client; `unfit` depends on its request.
    pub(super) fn failure(self, unfit: Failure) -> Failure {
        match self {
            Self::Unfit => unfit,
            Self::NoMemory => failure::NO_MEMORY,
        }
    }
}

/// The failure for the client after an error of SQLite. Codes of our own come with SQLite's text for I/O
/// errors.
pub(super) fn failure_of(error: SqlError) -> Failure {
    match error.code {
        codes::IOERR_NOT_LEADER => failure::NOT_LEADER,
        codes::IOERR_LEADERSHIP_LOST => failure::LEADERSHIP_LOST,
        code => Failure::new(u64::from(code.unsigned_abs()), error.message),
    }
}

/// Like `failure_of`, for a commit that was refused for a reason that SQLite has no text for.
fn explained(refusal: Option<WriteLockError>, error: SqlError) -> Failure {
    match refusal {
        Some(WriteLockError::Denied(CommitDenied::NotLeader | CommitDenied::LeadershipLost)) => {
            failure_of(error)
        }
        Some(WriteLockError::Denied(denied)) if error.code == denied.code() => super::pages::denied(denied),
        _ => failure_of(error),
    }
}

fn no_rows(step: Step) -> Result<(), Halt> {
    match step {
        Step::Done => Ok(()),
        Step::Row => Err(Halt::Failed(failure::ROWS_IN_EXEC)),
    }
}

impl SqlConn {
    /// Refuses each DROP TABLE that would change rows of other tables, until the client sets `foreign_keys` itself.
    pub fn refuse_cascading_drops(&mut self) {
        self.conn.refuse_cascading_drops();
    }

    /// The failure for the client after an error of a step.
    pub(super) fn failure(&self, error: SqlError) -> Failure {
        explained(self.control.take_refusal(), error)
    }

    /// Whether the statement may change anything. EXPLAIN never does, though SQLite says otherwise.
    pub(super) fn writes(&self, id: StmtId) -> bool {
        !self.conn.readonly(id) && !self.conn.is_explain(id)
    }

    /// Refuses a statement that writes where the node does not lead: such a node still serves reads of some
    /// clients.
    pub(super) fn check_leads(&self, id: StmtId) -> Result<(), Failure> {
        let refused =
            self.writes(id) && self.control.database().check_writable() == Err(CommitDenied::NotLeader);
        if refused { Err(failure::NOT_LEADER) } else { Ok(()) }
    }

    pub(super) fn has_blank_tail(&mut self, sql: &[u8], tail: usize) -> bool {
        self.conn.is_blank(sql.part(tail..))
    }

    /// Binds the parameters of a client's statement, which runs next.
    pub(super) fn bind(
        &mut self,
        id: StmtId,
        params: &OwnedParams,
        too_many: TooMany,
    ) -> Result<(), Unbound> {
        self.bind_values(id, params, too_many)?;
        self.record_start(id, params);
        Ok(())
    }

    /// Binds the first values, as many as the statement takes.
    pub(super) fn bind_values(
        &mut self,
        id: StmtId,
        params: &OwnedParams,
        too_many: TooMany,
    ) -> Result<(), Unbound> {
        let view = params.view();
        let count = self.conn.stmt_param_count(id);
        if too_many == TooMany::Refused && view.len() > count {
            return Err(Unbound::Unfit);
        }
        for (index, value) in view.iter().take(count).enumerate() {
            let value = match value.map_err(|_| Unbound::Unfit)? {
                Param::Integer(value) => ValueRef::Integer(value),
                Param::Float(value) => ValueRef::Float(value),
                Param::Text(text) | Param::Iso8601(text) => ValueRef::Text(text),
                Param::Blob(blob) => ValueRef::Blob(blob),
                Param::Null => ValueRef::Null,
                Param::Boolean(value) => ValueRef::Integer(i64::from(value != 0)),
            };
            self.conn.bind(id, index.saturating_add(1), value).map_err(|error| match error.primary() {
                codes::NOMEM => Unbound::NoMemory,
                _ => Unbound::Unfit,
            })?;
        }
        Ok(())
    }

    /// Runs a statement to its next row, or to its end.
    pub(super) fn step(&mut self, id: StmtId) -> Result<Step, SqlError> {
        let in_transaction = self.conn.boundary(id).map(|_| self.conn.in_transaction());
        let outcome = if self.conn.indexes(id) {
            vfs::while_staging(&self.control, vfs::Staged::Index, || self.conn.step(id))
        } else if self.conn.vacuums(id) {
            vfs::while_staging(&self.control, vfs::Staged::Database, || self.conn.step(id))
        } else {
            self.conn.step(id)
        };
        if outcome.is_ok() && self.conn.rolls_back_to_savepoint(id) {
            self.control.forget_deletion();
        }
        let changes_schema = self.conn.changes_schema(id) && self.conn.in_transaction();
        if changes_schema {
            self.schema_changes.handle_change(self.control.holds_lock());
        }
        if self.conn.rolls_back(id) || (changes_schema && outcome.is_err()) {
            self.schema_changes.handle_undo();
        }
        let turned = in_transaction.is_some_and(|before| before != self.conn.in_transaction());
        if turned {
            self.note_boundary(id);
            if outcome.is_ok() && in_transaction == Some(true) {
                self.schema_changes.handle_end();
            }
        }
        self.record_step(id, turned && in_transaction == Some(false), &outcome);
        outcome
    }

    /// A reader sees what is committed. A writer sees the newest version, and so does a transaction for which the
    /// write lock is reserved.
    pub(super) fn set_run_view(&self, id: StmtId) {
        let newest = self.first_view == View::Head || self.writes(id) || self.published.is_some();
        self.control.set_view(if newest { View::Head } else { View::Committed });
    }

    /// Runs the first step of a statement, on the right version. When it fails the statement is reset.
    pub(super) fn first_step(&mut self, id: StmtId) -> Result<Step, Halt> {
        self.check_leads(id).map_err(Halt::Failed)?;
        self.set_run_view(id);
        if self.writes(id) {
            slice::note_write();
        }
        // An EXPLAIN needs the schema for which it has just been compiled.
        if !self.conn.is_explain(id) {
            self.leave_old_schema()?;
        }
        let defers = self.conn.has_pending_deferral()?;
        let mut recompiled = false;
        for _ in 0..=RESTARTS_MAX {
            let is_locked_ahead = self.lock_ahead(id)?;
            if let Err(error) = self.check_cascades(id, defers) {
                if is_locked_ahead {
                    self.control.release_unused_lock();
                }
                self.end_run(id);
                return Err(error.into());
            }
            // Clear what an earlier run has left.
            self.control.take_refusal();
            self.conn.take_executed(id);
            let before = (self.published, self.conn.total_changes());
            let outcome = self.step(id);
            if is_locked_ahead {
                self.control.release_unused_lock();
            }
            let error = match outcome {
                Ok(step) => return Ok(step),
                Err(error) => error,
            };
            let refusal = self.control.take_refusal();
            // A statement asks for its locks before it does anything else. VACUUM and some functions ask later, and fail.
            // Up to SQLite 3.54, only a statement of the first kind is still running.
            let may_keep_rows = self.writes(id) && self.conn.may_keep_rows(id) && self.conn.in_transaction();
            let keeps_no_rows = self.conn.is_running(id) || !may_keep_rows;
            self.end_run(id);
            let had_no_effect = keeps_no_rows && before == (self.published, self.conn.total_changes());
            let retryable_refusal = if had_no_effect { refusal } else { None };
            match (retryable_refusal, error.code) {
                (Some(WriteLockError::Busy), codes::BUSY) => {
                    self.conn.restore_deferral(defers)?;
                    return Err(Halt::NeedsLock);
                }
                // Nothing is pinned any more, so the statement may start again on the newest version.
                (Some(WriteLockError::Stale), codes::BUSY | codes::BUSY_SNAPSHOT)
                    if self.control.pinned_seq().is_none() =>
                {
                    self.control.set_view(View::Head);
                }
                (Some(WriteLockError::Stale), codes::BUSY_SNAPSHOT) if self.refresh()? => {}
                // It has not run: SQLite failed to compile it again, perhaps for an old schema as in `compile`.
                (_, codes::ERROR | codes::SCHEMA) if !recompiled && !self.conn.take_executed(id) => {
                    let _repeated_by_the_step = self.conn.compare_cookies();
                    recompiled = true;
                }
                _ => return Err(Halt::Failed(explained(refusal, error))),
            }
            self.conn.restore_deferral(defers)?;
            threads::yield_now();
        }
        Err(Halt::NeedsLock)
    }

    /// Refuses a DROP TABLE that would change rows of other tables unasked, if the node has that safeguard. It follows
    /// [`Self::lock_ahead`], so it sees the rows that the statement will. `defers` is the pending `defer_foreign_keys`.
    fn check_cascades(&mut self, id: StmtId, defers: bool) -> Result<(), SqlError> {
        if !self.conn.may_cascade_unasked(id) || self.conn.is_query_only()? {
            return Ok(());
        }
        let checked = self.conn.check_cascades(id);
        self.conn.restore_deferral(defers).and(checked)
    }

    /// Takes the write lock for a statement that changes rows, since a refused step would reset `changes()`. Returns whether
    /// it did. A refusal that is final is left for the step to report.
    ///
    /// Other writes leave that count alone, and only their step shows whether they need the lock.
    fn lock_ahead(&mut self, id: StmtId) -> Result<bool, Halt> {
        if self.control.holds_lock() || !self.conn.writes_rows(id) || self.conn.is_query_only()? {
            return Ok(false);
        }
        for _ in 0..=RESTARTS_MAX {
            match self.control.lock_ahead() {
                Ok(()) => return Ok(true),
                Err(WriteLockError::Busy) => break,
                Err(WriteLockError::Stale) if self.control.pinned_seq().is_none() || self.refresh()? => {}
                Err(WriteLockError::Stale | WriteLockError::Denied(_)) => return Ok(false),
            }
        }
        Err(Halt::NeedsLock)
    }

    /// Resets a statement whose last step has returned its error already.
    pub(super) fn end_run(&mut self, id: StmtId) {
        if let Err(error) = self.conn.reset(id) {
            log::trace!("a statement ended: {error}");
        }
        self.record_end(id);
        let [full_scan_steps, sorts, auto_index_rows] = self.conn.take_scan_counts(id);
        self.work.full_scan_steps += full_scan_steps;
        self.work.sorts += sorts;
        self.work.auto_index_rows += auto_index_rows;
        // After a failed write to FTS5, older releases of SQLite keep their read lock until another statement
        // ends. That statement would miss later commits.
        if self.control.pinned_seq().is_some()
            && !self.conn.in_transaction()
            && let Err(error) = self.conn.check_schema()
        {
            log::trace!("a read lock ended: {error}");
        }
        self.note_versions();
        self.release_hot_pages(Some(id));
    }

    pub(super) fn note_versions(&mut self) {
        // Keep a discarded version in `published`, so that a later version cannot hide the loss.
        let lost = self.published.is_some_and(|seq| self.control.database().was_discarded(seq));
        let pages = self.pages.as_ref().map(ClientFile::control);
        for control in std::iter::once(&*self.control).chain(pages) {
            if let Some(seq) = control.take_published()
                && !lost
            {
                self.published = Some(seq);
            }
            self.read = self.read.max(control.take_read_seq());
            self.changed_from = self.changed_from.or(control.take_first_changed());
        }
    }

    /// Runs a statement that must return no rows. One that writes, such as an INSERT with RETURNING, has
    /// written everything by its first row: that is undone.
    pub(super) fn exec(&mut self, id: StmtId) -> Result<(), Halt> {
        let returning = self.conn.column_count(id) > 0 && self.writes(id);
        if returning && self.conn.in_transaction() {
            return self.exec_in_savepoint(id);
        }
        let step = self.first_step(id)?;
        if step == Step::Row
            && let Some(reads) = self.refresh.recording(id)
        {
            reads.push_row(&self.conn, id);
        }
        if returning && step == Step::Row {
            // Resetting it would commit.
            self.conn.abort(id);
        } else {
            self.work.rows += self.conn.changed_rows(id);
        }
        self.end_run(id);
        if self.conn.is_ignored_setting(id) { Ok(()) } else { no_rows(step) }
    }

    /// Like `exec`, inside a transaction. A savepoint undoes only this statement, so the transaction
    /// continues with its earlier writes.
    fn exec_in_savepoint(&mut self, id: StmtId) -> Result<(), Halt> {
        let failed = |error| Halt::Failed(failure_of(error));
        self.run_own("SAVEPOINT dqlite_exec").map_err(failed)?;
        let step = self.first_step(id);
        self.end_run(id);
        // The error may have rolled back everything, including the savepoint.
        if !self.conn.in_transaction() {
            return no_rows(step?);
        }
        let undone =
            if matches!(step, Ok(Step::Row)) { self.run_own("ROLLBACK TO dqlite_exec") } else { Ok(()) };
        // The client gets a failure, so it must not be able to commit the statement.
        undone
            .and_then(|()| self.run_own("RELEASE dqlite_exec"))
            .map_err(|error| failed(self.abandon(error)))?;
        no_rows(step?)
    }

    /// Runs an internal statement, which returns no rows.
    pub(super) fn run_own(&mut self, sql: &str) -> Result<(), SqlError> {
        let Some(id) = self.conn.prepare(sql.as_bytes(), true)?.id else { return Ok(()) };
        let outcome = self.step(id).map(drop);
        match &outcome {
            Ok(()) => self.conn.finalize(id),
            Err(_) => self.conn.discard(id),
        }
        self.note_versions();
        outcome
    }
}
