//! Recursion guard: keeps SQLite from overflowing the stack.
//!
//! - Where SQLite calls back while it recurses, the used stack is measured: the authorizer is called for each trigger,
//!   cascade and subquery that is compiled, and the trace callback for each statement that a virtual table runs.
//! - Where it does not, the call gets a [`stack`] for the [`Depth`] of the statement and the schema.
//! - SQLite may read the schema in the middle of any call. The trace sees each row before SQLite parses it, so it does
//!   not matter who wrote the schema, or how. If a row exceeds the stack, the call is stopped and repeated on a larger one.
//!
//! Invariant: [`SchemaDepth`] covers every definition that SQLite has in memory.
#![expect(unsafe_code, reason = "calls SQLite, which calls the trace")]

use std::cell::RefCell;
use std::ffi::{CStr, c_int, c_uint, c_void};
use std::panic::catch_unwind;
use std::ptr::null_mut;

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::depth::{Depth, SchemaDepth};
use super::stack::{self, Stacks};
use super::{Conn, interrupt, threads};
use crate::base::limits::SQL_STACK_COMPILING_MAX;

/// The first SQLite that can be told to forget its schema.
pub(super) const FORGETS_SCHEMA_SINCE: u32 = 3_035_000;

/// Older releases of libsqlite3-sys declare these as signed.
const TRACE_STMT: c_uint = ffi::SQLITE_TRACE_STMT as _;
const TRACE_ROW: c_uint = ffi::SQLITE_TRACE_ROW as _;

/// The columns of the schema table: their number, and the one with the statement.
const SCHEMA_COLUMNS: c_int = 5;
const SCHEMA_SQL: c_int = 4;

/// The state of a connection's guard between calls.
#[derive(Debug, Default)]
pub(super) struct Guard {
    schema: SchemaDepth,
    /// The bound of the schema when SQLite had just read all of it.
    first_read: Option<Depth>,
    /// Whether no stack could be reserved for the last call.
    was_denied: bool,
    stacks: Stacks,
}

#[cfg(test)]
impl Guard {
    pub(super) fn schema_levels(&self) -> u64 {
        self.schema.to_compile().linear
    }
}

/// What a call into SQLite does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It compiles a text of this depth.
    Compile(Depth),
    /// It starts a statement of this depth, which SQLite may compile again.
    Start(*mut ffi::sqlite3_stmt, Depth),
    /// Like [`Self::Start`], for an ALTER TABLE or a VACUUM. Those parse the stored statements without reading them as
    /// a schema, and another connection may have changed them through `writable_schema`.
    Reparse(*mut ffi::sqlite3_stmt, Depth),
    /// It advances to the next row of a statement.
    Continued,
}

impl Kind {
    fn depth(self, schema: Depth) -> Depth {
        match self {
            Self::Compile(own) | Self::Start(_, own) => own + schema,
            // Renaming makes a new text of each view.
            Self::Reparse(_, own) => Depth { worst: u64::MAX, ..own + schema + schema },
            Self::Continued => schema,
        }
    }

    /// Whether the call has had no effect so far.
    ///
    /// # Safety
    /// The statement is live.
    unsafe fn is_repeatable(self) -> bool {
        match self {
            Self::Compile(_) => true,
            // SAFETY: the caller's contract. SQLite halts a statement before it compiles it again.
            Self::Start(raw, _) | Self::Reparse(raw, _) => unsafe { ffi::sqlite3_stmt_busy(raw) == 0 },
            Self::Continued => false,
        }
    }
}

/// What the callbacks know of the call into SQLite that this thread is in.
#[derive(Debug)]
struct Call {
    kind: Kind,
    /// The depth that its stack holds.
    capacity: Depth,
    schema: SchemaDepth,
    stop: Option<Stop>,
    /// `writable_schema` was turned off to stop it.
    was_writable: bool,
}

/// The reason why a call is being stopped.
#[derive(Debug)]
enum Stop {
    Refused(SqlError),
    /// It is to be repeated on a larger stack.
    Outgrown,
}

thread_local! {
    static CALL: RefCell<Option<Call>> = const { RefCell::new(None) };
}

impl Conn {
    /// Lets the guard see what SQLite runs. Call this before anything reads the schema.
    pub(super) fn install_guard(&mut self) -> Result<(), SqlError> {
        let db = self.db.as_ptr();
        let events = TRACE_STMT | TRACE_ROW;
        // SAFETY: the handle is open, and the callback gets it as its data only while it is.
        match unsafe { ffi::sqlite3_trace_v2(db, events, Some(trace), db.cast()) } {
            ffi::SQLITE_OK => Ok(()),
            code => Err(SqlError::new(code, "cannot set the trace")),
        }
    }

    /// Makes a call that may compile: `sqlite3_prepare` or `sqlite3_step`. The statement in `kind` must be live.
    pub(super) fn guarded<T>(
        &mut self,
        kind: Kind,
        mut call: impl FnMut(&Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let mut depth = kind.depth(self.guard.schema.to_compile());
        loop {
            let reserved = self.guard.stacks.reserve(depth);
            self.guard.was_denied = reserved.is_err();
            let mut stack = reserved?;
            let capacity = stack.capacity();
            let schema = std::mem::take(&mut self.guard.schema);
            CALL.set(Some(Call { kind, capacity, schema, stop: None, was_writable: false }));
            let outcome = stack.run(|| call(self));
            self.guard.stacks.put_back(stack);
            let Some(Call { schema, stop, was_writable, .. }) = CALL.take() else { return outcome };
            let read = schema.to_compile();
            self.guard.schema = schema;
            if was_writable {
                self.switch(ffi::SQLITE_DBCONFIG_WRITABLE_SCHEMA, Some(true));
            }
            match (outcome, stop) {
                // Only a part of the schema is known. Doubling keeps the attempts few.
                (Err(_), Some(Stop::Outgrown)) => depth = kind.depth(read + read),
                (Err(_), Some(Stop::Refused(reason))) => return Err(reason),
                (outcome, _) => {
                    if self.guard.first_read.is_none() && read.linear > 0 {
                        self.guard.first_read = Some(read);
                    }
                    if matches!(kind, Kind::Compile(_)) {
                        self.guard.stacks.release();
                    }
                    return outcome;
                }
            }
            if let Kind::Start(raw, _) | Kind::Reparse(raw, _) = kind {
                // SAFETY: the caller's promise. The result code only repeats that of the step.
                self.freeing(|_| unsafe { ffi::sqlite3_reset(raw) });
            }
        }
    }

    /// Makes a call that may free the schema, as the end of a statement or of the connection can. The call is made even
    /// if no stack can be reserved for it.
    pub(super) fn freeing<T>(&mut self, call: impl FnOnce(&mut Self) -> T) -> T {
        let outcome = match self.guard.stacks.reserve(self.guard.schema.to_free()) {
            Ok(mut stack) => {
                let outcome = stack.run(|| call(self));
                self.guard.stacks.put_back(stack);
                outcome
            }
            Err(_) => call(self),
        };
        self.guard.stacks.release();
        outcome
    }

    /// Makes SQLite read the schema again if the bound may be mostly for definitions that are gone. No statement may be
    /// running, and no EXPLAIN about to run.
    pub(super) fn forget_stale_schema(&mut self) {
        let Guard { schema, first_read, was_denied, .. } = &self.guard;
        let is_stale = *was_denied || first_read.is_some_and(|first| schema.has_outgrown(first));
        // A client that edits the schema table decides itself when SQLite reads it. Within a transaction SQLite
        // would also forget that the schema has changed, and keep it after a rollback.
        if !is_stale
            || self.in_transaction()
            || threads::library_version() < FORGETS_SCHEMA_SINCE
            || self.switch(ffi::SQLITE_DBCONFIG_WRITABLE_SCHEMA, None)
        {
            return;
        }
        let sql = c"PRAGMA writable_schema=RESET";
        // SAFETY: the handle is open, and the text ends with a NUL.
        let code = self.freeing(|conn| unsafe {
            ffi::sqlite3_exec(conn.db.as_ptr(), sql.as_ptr(), None, null_mut(), null_mut())
        });
        if code == ffi::SQLITE_OK {
            self.guard = Guard::default();
        }
    }

    /// Returns one of SQLite's boolean `sqlite3_db_config` options, after setting it to `new`.
    pub(super) fn switch(&mut self, option: c_int, new: Option<bool>) -> bool {
        // SAFETY: the handle is open.
        unsafe { switch(self.db.as_ptr(), option, new) }
    }
}

/// # Safety
/// `db` is an open connection that this thread uses.
unsafe fn switch(db: *mut ffi::sqlite3, option: c_int, new: Option<bool>) -> bool {
    let new: c_int = new.map_or(-1, c_int::from);
    let mut is_on: c_int = 1;
    // SAFETY: the caller's contract; switches take an int, of which -1 changes nothing, and a place for their value.
    unsafe { ffi::sqlite3_db_config(db, option, new, &raw mut is_on) };
    is_on != 0
}

/// Whether the running statement may continue. The progress handler calls this: a virtual table may recurse over rows
/// that a client wrote, and begin no statement meanwhile.
pub(super) fn handle_progress() -> bool {
    stack::may_continue() || check_stack()
}

/// Whether the authorizer must refuse all actions.
pub(super) fn refuses() -> bool {
    if interrupt::stops_compiling() {
        refuse(interrupt::error());
    }
    !check_stack() || CALL.with_borrow(|call| call.as_ref().is_some_and(|call| call.stop.is_some()))
}

/// Whether the stack has room for SQLite to begin something. If not, records that as the reason for the call's failure.
fn check_stack() -> bool {
    let has_room = stack::may_begin();
    if !has_room {
        let text = format!(
            "the statement is nested too deeply: its triggers, foreign key actions, subqueries or virtual tables \
             need more than {} MiB of stack",
            SQL_STACK_COMPILING_MAX >> 20
        );
        refuse(SqlError::new(codes::AUTH, text));
    }
    has_room
}

fn refuse(reason: SqlError) {
    CALL.with_borrow_mut(|call| call.as_mut().map(|call| call.stop = Some(Stop::Refused(reason))));
}

unsafe extern "C" fn trace(event: c_uint, db: *mut c_void, statement: *mut c_void, _: *mut c_void) -> c_int {
    let db = db.cast::<ffi::sqlite3>();
    let statement = statement.cast::<ffi::sqlite3_stmt>();
    let may_go_on = catch_unwind(|| {
        if event == TRACE_STMT {
            return check_stack();
        }
        // SAFETY: SQLite passes a statement of this connection that has a row.
        unsafe { !reads_schema(statement) || add_definition(db, statement) }
    });
    // A panic must not get into SQLite's frames; it ends the statement instead.
    if !may_go_on.unwrap_or(false) {
        // SAFETY: the connection runs a statement, so it is open.
        unsafe { ffi::sqlite3_interrupt(db) };
    }
    0
}

/// Whether SQLite reads its schema with this statement. Only that one and those for the statistics have no text.
///
/// # Safety
/// `statement` is live.
unsafe fn reads_schema(statement: *mut ffi::sqlite3_stmt) -> bool {
    // SAFETY: the caller's contract; a name that is not null ends with a NUL.
    unsafe {
        if !ffi::sqlite3_sql(statement).is_null() || ffi::sqlite3_column_count(statement) != SCHEMA_COLUMNS {
            return false;
        }
        // `sqlite_stat4` has as many columns, and users' values in the last one.
        let name = ffi::sqlite3_column_name(statement, SCHEMA_SQL);
        let is_sample = |end: &[u8; 6]| end.eq_ignore_ascii_case(b"sample");
        name.is_null() || !CStr::from_ptr(name).to_bytes().last_chunk().is_some_and(is_sample)
    }
}

/// Adds the row of the schema table that SQLite is about to parse. Returns whether the stack is large enough for it.
///
/// # Safety
/// `row` is a statement of the open connection `db`, and has a row of the schema table.
unsafe fn add_definition(db: *mut ffi::sqlite3, row: *mut ffi::sqlite3_stmt) -> bool {
    // SAFETY: the caller's contract. Like SQLite, this reads the text up to its first NUL.
    let sql = unsafe {
        let start = ffi::sqlite3_column_text(row, SCHEMA_SQL);
        if start.is_null() {
            return true;
        }
        CStr::from_ptr(start.cast()).to_bytes()
    };
    CALL.with_borrow_mut(|call| {
        let Some(call) = call else { return true };
        call.schema.add(sql);
        let schema = call.schema.to_compile();
        // SAFETY: the statement of a call is live during the call.
        let stop = if unsafe { call.kind.is_repeatable() } {
            (!call.kind.depth(schema).is_within(call.capacity)).then_some(Stop::Outgrown)
        } else {
            // The statement is compiled already, so the definitions that it creates can use the stack that was reserved
            // for compiling it.
            let text = "the schema has grown while the statement ran: run it again";
            (schema.linear > call.capacity.linear).then(|| Stop::Refused(SqlError::new(codes::SCHEMA, text)))
        };
        if stop.is_none() {
            return true;
        }
        call.stop = stop;
        // With a writable schema, SQLite would ignore the interrupt and keep the part that it has read.
        let option = ffi::SQLITE_DBCONFIG_WRITABLE_SCHEMA;
        // SAFETY: the caller's contract.
        unsafe {
            call.was_writable |= switch(db, option, None);
            switch(db, option, Some(false));
        }
        false
    })
}
