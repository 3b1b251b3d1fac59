//! Queries: encodes a statement's rows in messages, and returns them in batches.
//!
//! The rows of a reader are sent batch by batch while the statement stays open. A statement that commits by
//! itself returns its rows before it commits. So they are kept until it is done: no client sees rows of a
//! write that failed.

use super::statement::{Halt, TooMany, failure_of};
use super::{Job, Source, SqlConn, StepOutcome, slice};
use crate::base::{limits, memory};
use crate::codec::client::{Cell, ColumnClass, Failure, OwnedParams, RowsWriter, failure};
use crate::pages::View;
use crate::session::Reply;
use crate::sqlite::{Reuse, Step, StmtId, ValueRef, threads};

/// Maximum size of the trailer of a message.
const ROWS_END_BYTES: usize = 64;

/// The statement of a query, and whether it stays prepared after the query.
#[derive(Clone, Copy)]
pub(super) struct Running {
    id: StmtId,
    kept: bool,
}

/// A running query.
pub(super) struct Rows {
    running: Running,
    writer: RowsWriter,
    classes: Vec<ColumnClass>,
    /// Whether the statement may change anything.
    pub(super) writes: bool,
    /// Whether all rows are kept until the statement is done.
    hold: bool,
    messages: Vec<u8>,
}

impl Rows {
    pub(super) fn statement(&self) -> Running {
        self.running
    }
}

impl SqlConn {
    pub(super) fn query(&mut self, source: Source, params: OwnedParams) -> StepOutcome {
        let running = match self.find(&source) {
            Ok(running) => running,
            Err(failure) => return StepOutcome::Reply(Reply::Failure(failure)),
        };
        let may_stop = slice::could_stop() && self.may_repeat(running.id);
        let work = self.work;
        let (outcome, has_stopped) = slice::stopping_if(may_stop, || self.first_rows(running, &params));
        match outcome {
            // Whatever the outcome says: an extension may have ignored the stop.
            Some(outcome) if has_stopped => {
                if let StepOutcome::Batch { .. } = outcome {
                    self.end_rows(running, false);
                }
                self.work = work;
                self.refresh.forget_last_read();
                StepOutcome::Batch { messages: Vec::new(), rest: Job::Query { source, params } }
            }
            Some(outcome) => outcome,
            None => StepOutcome::NeedsLock(Job::Query { source, params }),
        }
    }

    /// Whether nobody could tell that the statement was stopped and begun again. After a write, FTS5 may write within a query, and
    /// SQLite rolls the transaction back if that is interrupted.
    fn may_repeat(&mut self, id: StmtId) -> bool {
        // Listing the host's virtual tables may be the first read of a transaction.
        self.set_run_view(id);
        !self.conn.has_written() && self.conn.may_repeat(id)
    }

    /// Runs a query up to its first batch of rows. `None`: it needs the write lock.
    fn first_rows(&mut self, running: Running, params: &OwnedParams) -> Option<StepOutcome> {
        let begun = match self.bind(running.id, params, TooMany::Refused) {
            Ok(()) => self.begin_rows(running),
            Err(unbound) => Err(Halt::Failed(unbound.failure(failure::EXEC_FAILED))),
        };
        match begun {
            Ok((rows, step)) => Some(self.take_rows(rows, step)),
            Err(Halt::NeedsLock) => {
                self.end_rows(running, true);
                None
            }
            Err(Halt::Failed(failure)) => Some(self.fail_rows(running, failure)),
        }
    }

    fn find(&mut self, source: &Source) -> Result<Running, Failure> {
        let sql = match source {
            Source::Kept(stmt) => return Ok(Running { id: self.kept_statement(*stmt)?, kept: true }),
            Source::Text(sql) => sql,
        };
        self.set_prepare_view(View::Committed);
        let prepared = self.compile(sql, Reuse::Possible).map_err(failure_of)?;
        let id = prepared.id.ok_or(failure::EMPTY_STATEMENT)?;
        if !self.has_blank_tail(sql, prepared.tail) {
            self.conn.finalize(id);
            return Err(failure::NONEMPTY_TAIL);
        }
        Ok(Running { id, kept: false })
    }

    /// Runs the first step. SQLite checks the schema there, and compiles the statement again if the schema has changed:
    /// the columns are known only then.
    fn begin_rows(&mut self, running: Running) -> Result<(Rows, Step), Halt> {
        let id = running.id;
        let writes = self.writes(id);
        let hold = writes && !self.conn.in_transaction();
        let step = self.first_step(id)?;
        match self.columns(id) {
            Ok((classes, writer)) => {
                Ok((Rows { running, writer, classes, writes, hold, messages: Vec::new() }, step))
            }
            Err(failure) => {
                self.undo(id, writes);
                Err(Halt::Failed(failure))
            }
        }
    }

    fn columns(&self, id: StmtId) -> Result<(Vec<ColumnClass>, RowsWriter), Failure> {
        let mut classes = Vec::new();
        let mut names = Vec::new();
        for column in 0..self.conn.column_count(id) {
            let declared = self.conn.column_decltype(id, column).map_err(failure_of)?;
            classes.push(ColumnClass::of(declared.as_deref()));
            names.push(self.conn.column_name(id, column).map_err(failure_of)?);
        }
        let bytes = names.iter().map(Vec::len).sum();
        if has_room_for_names(bytes) {
            Ok((classes, RowsWriter::new(names)))
        } else {
            Err(failure::NO_MEMORY)
        }
    }

    pub(super) fn more_rows(&mut self, rows: Rows) -> StepOutcome {
        match self.step(rows.running.id) {
            Ok(step) => self.take_rows(rows, step),
            Err(error) => {
                let failure = self.failure(error);
                self.fail_rows(rows.running, failure)
            }
        }
    }

    fn take_rows(&mut self, mut rows: Rows, mut step: Step) -> StepOutcome {
        let id = rows.running.id;
        while step == Step::Row {
            if let Err(failure) = self.push_row(&mut rows) {
                return self.stop_rows(&rows, failure);
            }
            self.work.rows += 1;
            if rows.writer.is_full() {
                if !gather(&mut rows.messages, rows.writer.take_part()) {
                    return self.stop_rows(&rows, failure::NO_MEMORY);
                }
                if rows.hold && rows.messages.len() > limits::HELD_ROWS_BYTES_MAX {
                    // The rows exceed the limit for buffering, so abort the statement before it commits.
                    return self.stop_rows(&rows, failure::TOO_BIG);
                }
                if !rows.hold && rows.messages.len() >= limits::ROWS_BATCH_BYTES {
                    let messages = std::mem::take(&mut rows.messages);
                    return StepOutcome::Batch { messages, rest: Job::Rows(rows) };
                }
            }
            threads::yield_now();
            step = match self.step(id) {
                Ok(step) => step,
                Err(error) => {
                    let failure = self.failure(error);
                    return self.fail_rows(rows.running, failure);
                }
            };
        }
        if rows.classes.is_empty() {
            self.work.rows += self.conn.changed_rows(id);
        }
        self.end_rows(rows.running, true);
        let mut messages = rows.messages;
        match gather(&mut messages, rows.writer.finish()) {
            true => StepOutcome::Reply(Reply::Message(messages)),
            false => StepOutcome::Reply(Reply::Failure(failure::NO_MEMORY)),
        }
    }

    fn push_row(&mut self, rows: &mut Rows) -> Result<(), Failure> {
        let mut reads = self.refresh.recording(rows.running.id);
        rows.writer.begin_row();
        let row = self.conn.row(rows.running.id);
        for (column, class) in rows.classes.iter().enumerate() {
            let value = row.value(column).map_err(failure_of)?;
            let stored = cell(value);
            let whole = stored.whole();
            let as_it_is = self.detail.nulls && matches!(stored, Cell::Null);
            let cell = if as_it_is { stored } else { class.cell(whole) };
            if !rows.writer.has_room(&cell) {
                return Err(failure::NO_MEMORY);
            }
            match (stored, whole) {
                (Cell::Text(text), Cell::Blob(_)) if self.detail.cuts => rows.writer.push_cut_text(text),
                _ => rows.writer.push(cell),
            }
            if let Some(reads) = &mut reads {
                reads.push_value(value);
            }
        }
        // Reserve the memory for the last message now: once a writing statement has ended, it must not fail.
        let last = rows.writer.message_bytes().saturating_add(ROWS_END_BYTES);
        if !has_room_for_names(rows.writer.names_bytes()) {
            return Err(failure::NO_MEMORY);
        }
        let room = !rows.hold || rows.messages.is_empty() || memory::reserve(&mut rows.messages, last);
        if room { Ok(()) } else { Err(failure::NO_MEMORY) }
    }

    /// Fails a query between rows.
    fn stop_rows(&mut self, rows: &Rows, failure: Failure) -> StepOutcome {
        self.undo(rows.running.id, rows.writes);
        self.fail_rows(rows.running, failure)
    }

    /// Undoes a statement that has returned a row. If it writes, a reset would keep all that it wrote.
    fn undo(&mut self, id: StmtId, writes: bool) {
        if writes {
            self.conn.abort(id);
        }
    }

    fn fail_rows(&mut self, running: Running, failure: Failure) -> StepOutcome {
        self.end_rows(running, false);
        StepOutcome::Reply(Reply::Failure(failure))
    }

    /// Ends the run of a query's statement. A statement from text is reused only if it did not fail.
    pub(super) fn end_rows(&mut self, running: Running, fine: bool) {
        self.end_run(running.id);
        match (running.kept, fine) {
            (true, _) => self.conn.clear_bindings(running.id),
            (false, true) => self.conn.finalize(running.id),
            (false, false) => self.conn.discard(running.id),
        }
    }
}

/// Whether there is enough memory for the column names, which each message repeats. They are usually short,
/// but an expression without an alias has its whole text as its name.
fn has_room_for_names(bytes: usize) -> bool {
    bytes < memory::LARGE_BYTES || memory::has_room(bytes.saturating_mul(4))
}

/// Appends finished messages; a large first one is not copied. `false`: there is no memory for it.
fn gather(messages: &mut Vec<u8>, mut next: Vec<u8>) -> bool {
    if messages.is_empty() {
        *messages = next;
        return true;
    }
    let fits = memory::reserve(messages, next.len());
    if fits {
        messages.append(&mut next);
    }
    fits
}

fn cell(value: ValueRef<'_>) -> Cell<'_> {
    match value {
        ValueRef::Integer(value) => Cell::Integer(value),
        ValueRef::Float(value) => Cell::Float(value),
        ValueRef::Text(text) => Cell::Text(text),
        ValueRef::Blob(blob) => Cell::Blob(blob),
        ValueRef::Null => Cell::Null,
    }
}
