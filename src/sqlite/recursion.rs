//! Recursion guard: stops SQLite before it overflows the stack.
//!
//! - Where SQLite calls back while it recurses, the used stack is measured: the authorizer hears of each trigger,
//!   cascade and subquery that is compiled, the trace of each statement that a virtual table runs.
//! - Where it does not, [`nesting`] measures the text before. The schema is measured while SQLite reads it, which
//!   may be in the middle of any statement. So it does not matter who wrote the schema, or how.
//!
//! Invariant: SQLite has a schema that is too deep only within a call that expands nothing: one that opens the
//! connection, or drops something. The next call makes it forget that schema first.
#![expect(unsafe_code, reason = "calls SQLite, which calls the trace")]

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_int, c_uint, c_void};
use std::panic::catch_unwind;
use std::ptr::{self, null, null_mut};

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::nesting::{self, Dropped, TooDeep, Views};
use super::{Conn, threads};
use crate::base::limits::SQL_STACK_COMPILING_MAX;

/// The first SQLite that can be told to forget its schema.
const FORGETS_SCHEMA_SINCE: u32 = 3_035_000;

/// The columns of the schema table: their number, and those with the name and the statement.
const SCHEMA_COLUMNS: c_int = 5;
const SCHEMA_NAME: c_int = 1;
const SCHEMA_SQL: c_int = 4;

/// The state of a connection's guard between calls.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Guard {
    /// Clients use the connection. Before, it only runs its own PRAGMAs.
    serves_clients: bool,
    /// SQLite may have a schema that is too deep, or a part of one.
    has_deep_schema: bool,
}

/// What the callbacks know of the call into SQLite that this thread is in.
#[derive(Debug, Default)]
struct Call {
    /// It expands no view and no generated column.
    expands_nothing: bool,
    /// What is too deep in the schema that it has read.
    deep_schema: Option<SqlError>,
    /// The reason why it is being stopped.
    refusal: Option<SqlError>,
}

thread_local! {
    /// The address below which SQLite must not begin anything more; 0 where the stack is unknown.
    static STACK_FLOOR: Cell<usize> = const { Cell::new(0) };
    static CALL: RefCell<Call> = const { RefCell::new(Call { expands_nothing: false, deep_schema: None, refusal: None }) };
}

/// Sets the stack size of the calling thread, which has hardly begun.
pub fn set_stack(bytes: usize) {
    STACK_FLOOR.set(stack_address().saturating_sub(bytes.min(SQL_STACK_COMPILING_MAX)));
}

impl Conn {
    /// Lets the guard see what SQLite runs. Call this before anything reads the schema.
    pub(super) fn install_guard(&mut self) -> Result<(), SqlError> {
        let (db, events) = (self.db.as_ptr(), ffi::SQLITE_TRACE_STMT | ffi::SQLITE_TRACE_ROW);
        // SAFETY: the handle is open, and the callback gets it as its data only while it is.
        match unsafe { ffi::sqlite3_trace_v2(db, events, Some(trace), db.cast()) } {
            ffi::SQLITE_OK => Ok(()),
            code => Err(SqlError::new(code, "cannot set the trace")),
        }
    }

    /// From now on the statements are those of clients.
    pub(super) fn guard_against_clients(&mut self) {
        self.guard.serves_clients = true;
    }

    /// Makes a call that may compile: `sqlite3_prepare` or `sqlite3_step`, for a statement that drops this.
    pub(super) fn guarded<T>(
        &mut self,
        dropped: Option<Dropped>,
        call: impl FnOnce(&Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        CALL.set(Call::default());
        if self.guard.has_deep_schema {
            self.forget_schema()?;
        }
        let expands_nothing = match dropped {
            None => !self.guard.serves_clients,
            // With foreign keys its rows are deleted first, which may fire triggers.
            Some(Dropped::Table) => !self.enforces_foreign_keys(),
            Some(Dropped::Other) => true,
        };
        if expands_nothing && threads::library_version() >= FORGETS_SCHEMA_SINCE {
            CALL.with_borrow_mut(|call| call.expands_nothing = true);
        }
        let outcome = call(self);
        let Call { deep_schema, refusal, .. } = CALL.take();
        self.guard.has_deep_schema = deep_schema.is_some();
        outcome.map_err(|error| refusal.unwrap_or(error))
    }

    fn forget_schema(&mut self) -> Result<(), SqlError> {
        let sql = c"PRAGMA writable_schema=RESET";
        // SAFETY: the handle is open, and the text ends with a NUL.
        match unsafe { ffi::sqlite3_exec(self.db.as_ptr(), sql.as_ptr(), None, null_mut(), null_mut()) } {
            ffi::SQLITE_OK => Ok(()),
            _ => Err(self.last_error()),
        }
    }

    fn enforces_foreign_keys(&self) -> bool {
        let (option, mut is_on): (_, c_int) = (ffi::SQLITE_DBCONFIG_ENABLE_FKEY, 1);
        // SAFETY: the handle is open; this option takes an int, of which -1 changes nothing, and a place for its value.
        unsafe { ffi::sqlite3_db_config(self.db.as_ptr(), option, -1, &raw mut is_on) };
        is_on != 0
    }
}

/// Whether the authorizer must refuse this action.
pub(super) fn refuses(action: c_int) -> bool {
    check_stack();
    CALL.with_borrow_mut(|call| {
        // A virtual table that is dropped may read a view.
        if action == ffi::SQLITE_SELECT && call.refusal.is_none() {
            call.refusal.clone_from(&call.deep_schema);
        }
        call.refusal.is_some()
    })
}

/// Whether the stack has room for SQLite to begin something. If not, that is the reason of the call's failure.
fn check_stack() -> bool {
    // Stacks grow downwards on all systems that this library supports.
    let has_room = stack_address() >= STACK_FLOOR.get();
    if !has_room {
        let text = format!(
            "the statement is nested too deeply: its triggers, foreign key actions, subqueries or virtual tables \
             need more than {} MiB of stack",
            SQL_STACK_COMPILING_MAX >> 20
        );
        CALL.with_borrow_mut(|call| call.refusal = Some(SqlError::new(codes::AUTH, text)));
    }
    has_room
}

#[inline(never)]
fn stack_address() -> usize {
    let here = 0_u8;
    ptr::from_ref(std::hint::black_box(&here)).addr()
}

unsafe extern "C" fn trace(event: c_uint, db: *mut c_void, statement: *mut c_void, _: *mut c_void) -> c_int {
    let (db, statement) = (db.cast::<ffi::sqlite3>(), statement.cast::<ffi::sqlite3_stmt>());
    let may_go_on = catch_unwind(|| {
        if event == ffi::SQLITE_TRACE_STMT {
            return check_stack();
        }
        // SAFETY: SQLite passes a statement of this connection that has a row. Only the statements with which it
        // reads the schema and its statistics have no text.
        unsafe {
            let is_schema = ffi::sqlite3_sql(statement).is_null()
                && ffi::sqlite3_column_count(statement) == SCHEMA_COLUMNS;
            !is_schema || check_schema_row(db, statement).map_or_else(tolerates, |()| true)
        }
    });
    // A panic must not get into SQLite's frames; it ends the statement instead.
    if !may_go_on.unwrap_or(false) {
        // SAFETY: the connection runs a statement, so it is open.
        unsafe { ffi::sqlite3_interrupt(db) };
    }
    0
}

/// Records that the schema is too deep. Returns whether SQLite may read it all the same.
fn tolerates(found: TooDeep) -> bool {
    CALL.with_borrow_mut(|call| {
        let is_harmless = call.expands_nothing && found.is_parsable;
        if !is_harmless {
            call.refusal = Some(found.error.clone());
        }
        call.deep_schema = Some(found.error);
        is_harmless
    })
}

/// Checks a row of the schema table that SQLite is about to parse. With the first view, all views are checked: SQLite
/// does not report the last row, and reads only the new one after a CREATE VIEW.
///
/// # Safety
/// `row` is a statement of the open connection `db`, and has a row of the schema table.
unsafe fn check_schema_row(db: *mut ffi::sqlite3, row: *mut ffi::sqlite3_stmt) -> Result<(), TooDeep> {
    // SAFETY: the caller's contract; the statement is not stepped while the texts are used.
    let (name, sql) = unsafe { (text(row, SCHEMA_NAME)?, text(row, SCHEMA_SQL)?) };
    nesting::check(sql, || format!("the definition of {}", String::from_utf8_lossy(name)))?;
    // SAFETY: the caller's contract. The counter of runs is 1 until this resets it.
    if !nesting::is_view(sql) || unsafe { ffi::sqlite3_stmt_status(row, ffi::SQLITE_STMTSTATUS_RUN, 1) } == 0
    {
        return Ok(());
    }
    let mut databases = Vec::new();
    let add = |name: &[u8]| {
        databases.extend(CString::new(name));
        Ok(())
    };
    // SAFETY: the caller's contract.
    unsafe { each_text(db, b"PRAGMA database_list", 1, add) }?;
    // SQLite does not say whose schema it reads. Only databases that are in a transaction are looked at: a read of
    // another one would pin a version.
    // SAFETY: the caller's contract, and a name that ends with a NUL.
    databases.retain(|name| unsafe { ffi::sqlite3_txn_state(db, name.as_ptr()) } > ffi::SQLITE_TXN_NONE);
    for name in databases {
        let quoted = name.as_bytes().split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
        let query = [b"SELECT sql FROM \"", &quoted[..], b"\".sqlite_master"].concat();
        let mut views = Views::default();
        // SAFETY: the caller's contract.
        match unsafe { each_text(db, &query, 0, |sql| views.add(sql)) } {
            // No such table: SQLite has not begun to read this schema, and it is checked then.
            Err(error) if error.code == codes::ERROR => {}
            read => read.map_err(TooDeep::from).and_then(|()| views.check())?,
        }
    }
    Ok(())
}

/// Runs a query, and gives `take` one column of each row.
///
/// # Safety
/// `db` is an open connection that this thread uses.
unsafe fn each_text(
    db: *mut ffi::sqlite3,
    query: &[u8],
    column: c_int,
    mut take: impl FnMut(&[u8]) -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    let (length, mut statement) = (c_int::try_from(query.len()).unwrap_or(c_int::MAX), null_mut());
    // SAFETY: the caller's contract, and a text of at least this length. Each row's text is used before the next
    // step. Finalizing takes a null statement too, and the text of a code is static.
    unsafe {
        let mut code =
            ffi::sqlite3_prepare_v2(db, query.as_ptr().cast(), length, &raw mut statement, &mut null());
        let mut taken = Ok(());
        while matches!(code, ffi::SQLITE_OK | ffi::SQLITE_ROW) && taken.is_ok() {
            code = ffi::sqlite3_step(statement);
            if code == ffi::SQLITE_ROW {
                taken = text(statement, column).and_then(&mut take);
            }
        }
        ffi::sqlite3_finalize(statement);
        match code {
            ffi::SQLITE_ROW | ffi::SQLITE_DONE => taken,
            _ => Err(SqlError::new(code, CStr::from_ptr(ffi::sqlite3_errstr(code)).to_bytes())),
        }
    }
}

/// A column as SQLite reads it for the schema: a text up to its first NUL; empty for NULL.
///
/// # Safety
/// `statement` has a row, and is not stepped or finalized during `'a`.
unsafe fn text<'a>(statement: *mut ffi::sqlite3_stmt, column: c_int) -> Result<&'a [u8], SqlError> {
    // SAFETY: the caller's contract; a text that is not null ends with a NUL.
    unsafe {
        if ffi::sqlite3_column_type(statement, column) == ffi::SQLITE_NULL {
            return Ok(&[]);
        }
        match ffi::sqlite3_column_text(statement, column) {
            start if start.is_null() => Err(SqlError::new(codes::NOMEM, "out of memory")),
            start => Ok(CStr::from_ptr(start.cast()).to_bytes()),
        }
    }
}
