//! Read refresh: a transaction that was overtaken by another commit between its first read and its first
//! write moves to the newest version, if its reads hold there. It is then as if the transaction had begun on
//! that version.
//!
//! A read holds if none of its pages has changed, or if it returns the same rows again. The schema must be the same.
//! That also covers DDL without effect, such as CREATE TABLE IF NOT EXISTS, which reads nothing else.
//!
//! SQLite cannot change a transaction's version, so the transaction is rolled back and begun again with its
//! savepoints. That would undo writes to temporary tables: a transaction with such writes is not refreshed.
//! After a conflict the transaction moves back, since its client may continue reading.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use super::SqlConn;
use super::reads::{Query, Read, Reads, Rows};
use super::statement::TooMany;
use crate::base::limits::{REFRESH_CPU_MAX, REFRESH_PROGRESS_CALLS_MAX};
use crate::base::sql_tokens::Tokens;
use crate::codec::client::OwnedParams;
use crate::engine::jobs::Observation;
use crate::pages::{ReadCheck, Version, View, WriteLockError};
use crate::runtime::os::clock::thread_cpu;
use crate::sqlite::{SqlError, Step, StmtId, codes};

thread_local! {
    /// The processor time of this thread at which repeated reads are interrupted.
    static DEADLINE: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The limit on processor time for repeated reads. Tests raise it, since a virtual machine's pauses may
    /// count as such time.
    pub(super) static CPU_MAX: Cell<Duration> = const { Cell::new(REFRESH_CPU_MAX) };
}

fn is_late() -> bool {
    thread_cpu() > DEADLINE.get()
}

/// A connection's state for refreshes.
#[derive(Debug, Default)]
pub(super) struct Refresh {
    /// `Some` while the open transaction can be refreshed.
    reads: Option<Reads>,
    /// The write lock is reserved for the transaction: the node wants to know what it reads.
    observes: bool,
    observed: Option<Observation>,
    has_moved: bool,
}

impl Refresh {
    /// The write lock is reserved for the open transaction.
    pub(super) fn observe(&mut self) {
        self.observes = true;
    }

    /// The transaction's reads, if this statement is being recorded in them.
    pub(super) fn recording(&mut self, id: StmtId) -> Option<&mut Reads> {
        self.reads.as_mut().filter(|reads| reads.is_running(id))
    }

    /// The query that has just ended was stopped, and its client has seen nothing of it.
    pub(super) fn forget_last_read(&mut self) {
        if let Some(reads) = &mut self.reads {
            reads.forget_last();
        }
    }

    /// The transaction ends.
    pub(super) fn forget_reads(&mut self) {
        self.reads = None;
    }

    /// What the request has read, and whether it has moved its transaction.
    pub(super) fn take_report(&mut self) -> (Option<Observation>, bool) {
        (self.observed.take(), std::mem::take(&mut self.has_moved))
    }
}

impl SqlConn {
    /// A client's statement has its parameters, and is about to run.
    pub(super) fn record_start(&mut self, id: StmtId, params: &OwnedParams) {
        self.record_compiled(id);
        let is_read =
            self.refresh.reads.is_some() && !self.writes(id) && !self.is_boundary(id) && !self.is_ddl(id);
        if is_read && self.control.database().read_check() == ReadCheck::Off {
            self.refresh.reads = None;
        }
        match &mut self.refresh.reads {
            Some(reads) if is_read => {
                reads.begin_statement(&self.conn, id, params);
                self.control.begin_read_set();
            }
            Some(reads) => reads.forget_unstarted(),
            None => {}
        }
    }

    /// A client's statement was compiled. Some PRAGMAs take effect then.
    pub(super) fn record_compiled(&mut self, id: StmtId) {
        if self.refresh.reads.is_some() && !Reads::allows(self.conn.text(id)) {
            self.refresh.reads = None;
        }
    }

    /// A client's statement did not compile. The error may reveal what the pinned schema lacks.
    pub(super) fn record_not_compiled(&mut self) {
        if let Some(reads) = &mut self.refresh.reads
            && self.control.pinned_seq().is_some()
        {
            reads.note_schema_read();
        }
    }

    /// A statement has made a step. `began`: it has begun the transaction.
    pub(super) fn record_step(&mut self, id: StmtId, began: bool, step: &Result<Step, SqlError>) {
        if began {
            self.refresh.reads = Some(Reads::default());
            self.refresh.observes = false;
        }
        let Some(mut reads) = self.refresh.reads.take() else { return };
        let is_refreshable = if reads.is_running(id) {
            reads.push_step(step);
            true
        } else if self.is_boundary(id) {
            step.is_err() || reads.push_boundary(self.conn.text(id))
        } else {
            match step {
                Ok(_) => {
                    reads.note_schema_read();
                    !self.conn.has_written() && self.is_ddl(id)
                }
                // A write that did not get the lock has done nothing.
                Err(error) => error.primary() == codes::BUSY,
            }
        };
        self.refresh.reads =
            (is_refreshable && self.conn.in_transaction() && !self.control.holds_lock()).then_some(reads);
    }

    /// A statement has ended, or its client needs no more rows.
    pub(super) fn record_end(&mut self, id: StmtId) {
        let pages = self.control.end_read_set();
        let Some(reads) = self.refresh.reads.as_mut().filter(|reads| reads.is_running(id)) else { return };
        if self.refresh.observes {
            self.refresh.observed = reads.observation();
        }
        let pages = if self.control.pinned_seq().is_some() { pages } else { None };
        if !reads.end_statement(&self.conn, pages) {
            self.refresh.reads = None;
        }
    }

    fn is_ddl(&self, id: StmtId) -> bool {
        Tokens::new(self.conn.text(id)).accept(&["CREATE", "DROP"])
    }

    /// Whether the statement begins or ends a transaction or savepoint, or goes back to one.
    pub(super) fn is_boundary(&self, id: StmtId) -> bool {
        self.conn.boundary(id).is_some() || self.conn.rolls_back_to_savepoint(id)
    }

    /// Moves the transaction to the newest version if it is overtaken, the write lock is free for it, and its reads
    /// hold. Returns whether it has moved.
    ///
    /// # Errors
    /// [`SqlError`] if the transaction could not begin again; it is rolled back then.
    pub(super) fn refresh(&mut self) -> Result<bool, SqlError> {
        let database = Arc::clone(self.control.database());
        if self.refresh.reads.is_none() {
            return Ok(false);
        }
        let Some(old) = self.control.pinned_version() else {
            return Ok(false);
        };
        if database.check_reserve(self.control.who(), &old) != Err(WriteLockError::Stale) {
            return Ok(false);
        }
        let Some(mut reads) = self.refresh.reads.take() else { return Ok(false) };
        let new = database.pin(View::Head);
        // Compiling alone pins a version if it connects a virtual table, but shows the client nothing.
        let schema_holds = reads.is_empty() || old.has_schema_of(&new);
        if database.schema_epoch() != self.schema_epoch || !schema_holds {
            return Ok(false);
        }
        let doubtful = match database.read_check() {
            ReadCheck::Skipped => Vec::new(),
            ReadCheck::On | ReadCheck::Off => self.doubtful_reads(reads.finished_mut(), &old, &new),
        };
        if doubtful.iter().any(|at| reads.finished_mut().get(*at).is_none_or(|read| read.query.is_none())) {
            return Ok(false);
        }
        let defers = self.conn.defers_foreign_keys()?;
        let newest = new.seq();
        self.move_to(new, &reads, defers)?;
        // An extension with a statement in progress keeps the connection on its version.
        if self.control.pinned_seq() != Some(newest) {
            return Ok(false);
        }
        let holds = self.repeat_all(reads.finished_mut(), &doubtful);
        if self.conn.is_interrupted() || !self.conn.in_transaction() {
            return Err(self.abandon(SqlError::new(codes::INTERRUPT, "interrupted")));
        }
        if !holds {
            return self.move_to(old, &reads, defers).map(|()| false);
        }
        self.refresh.reads = Some(reads);
        self.refresh.has_moved = true;
        Ok(true)
    }

    /// The positions of the reads that may depend on a changed page.
    fn doubtful_reads(&self, reads: &[Read], old: &Version, new: &Version) -> Vec<usize> {
        let pages_decide = !self.conn.has_foreign_statements();
        let holds = |read: &Read| {
            pages_decide
                && read.pages.complete().is_some_and(|pages| pages.iter().all(|no| old.has_page_of(new, *no)))
        };
        reads.iter().enumerate().filter(|(_, read)| !holds(read)).map(|(at, _)| at).collect()
    }

    /// Whether these reads return the same rows again, within the limits.
    fn repeat_all(&mut self, reads: &mut [Read], positions: &[usize]) -> bool {
        if positions.is_empty() {
            return true;
        }
        self.conn.know_host_functions();
        DEADLINE.set(thread_cpu().saturating_add(CPU_MAX.get()));
        self.conn.limit_progress_calls(Some((REFRESH_PROGRESS_CALLS_MAX, is_late)));
        let holds = positions.iter().enumerate().all(|(done, at)| {
            (done == 0 || !is_late()) && reads.get_mut(*at).is_some_and(|read| self.repeat(read))
        });
        self.conn.limit_progress_calls(None);
        holds
    }

    fn repeat(&mut self, read: &mut Read) -> bool {
        let Some(Query { sql, params, rows }) = &read.query else { return false };
        let Some(id) = self.conn.prepare(sql, false).ok().and_then(|it| it.id) else { return false };
        if !self.conn.may_repeat(id) {
            self.conn.finalize(id);
            return false;
        }
        self.control.begin_read_set();
        let mut found = Rows::default();
        let mut fits = self.bind_values(id, params, TooMany::Ignored).is_ok();
        while fits && !found.are_all && (rows.are_all || found.count < rows.count) {
            fits = found.count <= rows.count
                && self.conn.step(id).is_ok_and(|step| found.push(&self.conn, id, step, rows.bytes()));
        }
        // Record the pages again: the transaction may be overtaken once more before it gets the lock.
        read.pages = self.control.end_read_set().unwrap_or_default();
        if self.conn.reads_header(id) {
            read.pages.mark_incomplete();
        }
        self.conn.finalize(id);
        fits && found == *rows
    }

    /// Begins the transaction again on `version`. The statements bypass [`Self::step`], which would record them.
    fn move_to(&mut self, version: Arc<Version>, reads: &Reads, defers: bool) -> Result<(), SqlError> {
        let boundaries = reads.boundaries().iter().map(Vec::as_slice);
        // Compiling may pin a version as well.
        self.control.pin_only(Some(version));
        let mut statements = [&b"ROLLBACK"[..]].into_iter().chain(boundaries);
        let moved = statements
            .try_for_each(|sql| self.conn.run_cached(sql))
            .and_then(|()| self.conn.restore_deferral(defers))
            .and_then(|()| self.conn.check_schema());
        self.control.pin_only(None);
        moved.map_err(|error| self.abandon(error))
    }
}
