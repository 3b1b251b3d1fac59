//! Prepared statements of a connection, and the cache that keeps those prepared from text.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::collections::VecDeque;
use std::ffi::{c_char, c_int};
use std::ptr::{self, NonNull};

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::depth::Depth;
use super::heard::{self, Boundary, Heard};
use super::recursion::Kind;
use super::{Conn, ValueRef, interrupt, threads};
use crate::base::limits;
use crate::base::sql_tokens::Tokens;

/// The first words of the statements that are cached. SQLite compiles these again when the schema has changed, and
/// compiling them has no effect. Neither holds for all others, such as EXPLAIN and PRAGMA.
const REUSABLE: &[&str] = &[
    "SELECT",
    "VALUES",
    "WITH",
    "INSERT",
    "REPLACE",
    "UPDATE",
    "DELETE",
    "BEGIN",
    "COMMIT",
    "END",
    "ROLLBACK",
    "SAVEPOINT",
    "RELEASE",
];

/// A statement of one connection, valid until it is finalized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StmtId(usize);

/// The result of preparing a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The statement; none when the text holds only blanks, comments and semicolons.
    pub id: Option<StmtId>,
    /// The position in the text after the statement's `;`.
    pub tail: usize,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A row is there to be read.
    Row,
    /// The statement is done.
    Done,
}

#[derive(Debug)]
struct Statement {
    raw: NonNull<ffi::sqlite3_stmt>,
    /// Its own text, without the text after it, if it may go back to the cache.
    text: Option<Box<[u8]>>,
    /// Whether text followed it. Then it ended with its `;`, and is the first statement of every text that
    /// begins like this.
    followed: bool,
    heard: Heard,
}

impl Statement {
    fn begins(&self, sql: &[u8]) -> bool {
        self.text.as_deref().is_some_and(|own| if self.followed { sql.starts_with(own) } else { sql == own })
    }
}

/// The statements of a connection: those in use by their id, and those cached for reuse.
#[derive(Debug, Default)]
pub(super) struct Statements {
    slots: Vec<Option<Statement>>,
    free: Vec<usize>,
    /// Least recently used first.
    cache: VecDeque<Statement>,
    cache_bytes: usize,
}

impl Statements {
    /// The number of statements that exist in SQLite.
    pub(super) fn count(&self) -> usize {
        self.slots.len() - self.free.len() + self.cache.len()
    }

    fn insert(&mut self, statement: Statement) -> StmtId {
        if let Some(index) = self.free.pop()
            && let Some(slot) = self.slots.get_mut(index)
        {
            *slot = Some(statement);
            return StmtId(index);
        }
        self.slots.push(Some(statement));
        StmtId(self.slots.len().saturating_sub(1))
    }

    fn remove(&mut self, id: StmtId) -> Option<Statement> {
        let statement = self.slots.get_mut(id.0)?.take()?;
        self.free.push(id.0);
        Some(statement)
    }

    /// Takes the cached statement with which `sql` begins, and returns where the text goes on.
    fn take_cached(&mut self, sql: &[u8]) -> Option<(Statement, usize)> {
        let position = self.cache.iter().rposition(|known| known.begins(sql))?;
        let statement = self.cache.remove(position)?;
        let tail = statement.text.as_ref().map_or(0, |own| own.len());
        self.cache_bytes = self.cache_bytes.saturating_sub(tail);
        Some((statement, tail))
    }
}

impl Conn {
    /// Compiles the first statement of `sql`. With `cached`, a statement prepared from the same text before
    /// is used again, and [`Self::finalize`] keeps it for the next time.
    ///
    /// SQLite copies `sql` as a whole, unless that ends with a NUL. So a caller that prepares the statements
    /// of a long text one by one puts one there.
    ///
    /// # Errors
    /// [`SqlError`] when the text does not compile, there is no stack for it, or the authorizer refuses it.
    pub fn prepare(&mut self, sql: &[u8], cached: bool) -> Result<Prepared, SqlError> {
        let text = sql.strip_suffix(b"\0").unwrap_or(sql);
        if cached && let Some((statement, tail)) = self.statements.take_cached(text) {
            return Ok(Prepared { id: Some(self.statements.insert(statement)), tail });
        }
        let _guard = threads::enter();
        self.forget_stale_schema();
        self.compile(sql, cached)
    }

    fn compile(&mut self, sql: &[u8], cached: bool) -> Result<Prepared, SqlError> {
        let _guard = threads::enter();
        let text = sql.strip_suffix(b"\0").unwrap_or(sql);
        let Ok(length) = c_int::try_from(sql.len()) else {
            return Err(SqlError::new(codes::TOOBIG, "string or blob too big"));
        };
        let depth = Depth::of(sql)?;
        let (mut raw, mut end) = (ptr::null_mut(), ptr::null());
        let (start, flags) = (sql.as_ptr().cast::<c_char>(), ffi::SQLITE_PREPARE_PERSISTENT);
        let compile = |conn: &Self| {
            let (db, _of_an_earlier_one) = (conn.db.as_ptr(), heard::take());
            // SAFETY: the handle is open, the text has this length, and both results have a place.
            let code =
                unsafe { ffi::sqlite3_prepare_v3(db, start, length, flags, &raw mut raw, &raw mut end) };
            if code == ffi::SQLITE_OK { Ok(()) } else { Err(conn.last_error()) }
        };
        let begins_with = |words| Tokens::new(sql).accept(words);
        let rolls_back = begins_with(&["ROLLBACK"]);
        let compiled = self.guarded(Kind::Compile(depth), compile);
        if rolls_back && let Err(error) = &compiled {
            self.note_rollback_error(error);
        }
        compiled?;
        // The end lies within the text, or is null when there was none to look at.
        let tail = if end.is_null() { text.len() } else { end.addr().saturating_sub(start.addr()) };
        let tail = tail.min(text.len());
        let Some(raw) = NonNull::new(raw) else { return Ok(Prepared { id: None, tail }) };
        // A NUL within the text would end it for SQLite, whatever the statement ended with.
        let followed = text.get(tail).is_some_and(|next| *next != 0);
        let cached = cached && begins_with(REUSABLE);
        let text =
            text.get(..tail).filter(|own| cached && own.len() <= limits::STATEMENT_CACHE_BYTES_MAX / 2);
        let heard = Heard { vacuums: begins_with(&["VACUUM"]), rolls_back, depth, ..heard::take() };
        let statement = Statement { raw, text: text.map(Box::from), followed, heard };
        let id = match statement.heard.ignored_setting {
            Some(name) => {
                finalize_raw(&statement);
                self.prepare_reading(name)?
            }
            None => Some(self.statements.insert(statement)),
        };
        Ok(Prepared { id, tail })
    }

    /// Compiles the statement that reads a PRAGMA, in place of one that sets it.
    fn prepare_reading(&mut self, pragma: &'static str) -> Result<Option<StmtId>, SqlError> {
        let id = self.prepare(format!("PRAGMA {pragma}").as_bytes(), false)?.id;
        if let Some(Some(statement)) = id.and_then(|id| self.statements.slots.get_mut(id.0)) {
            statement.heard.ignored_setting = Some(pragma);
        }
        Ok(id)
    }

    /// Whether `sql` holds anything but blanks, comments and semicolons; what does not compile counts.
    pub fn is_blank(&mut self, sql: &[u8]) -> bool {
        if sql.iter().all(|byte| byte.is_ascii_whitespace() || matches!(byte, b';' | 0)) {
            return true;
        }
        match self.compile(sql, false) {
            Ok(Prepared { id: None, .. }) => true,
            Ok(Prepared { id: Some(id), .. }) => {
                self.finalize(id);
                false
            }
            Err(_) => false,
        }
    }

    pub(super) fn raw(&self, id: StmtId) -> Option<*mut ffi::sqlite3_stmt> {
        self.statements.slots.get(id.0)?.as_ref().map(|statement| statement.raw.as_ptr())
    }

    /// An `int` property of the statement, from a getter without other arguments.
    fn number(&self, id: StmtId, call: unsafe extern "C" fn(*mut ffi::sqlite3_stmt) -> c_int) -> c_int {
        let _guard = threads::enter();
        // SAFETY: all callers in this file pass getters of a statement, and `raw` gives live ones only.
        self.raw(id).map_or(0, |raw| unsafe { call(raw) })
    }

    /// The highest parameter index.
    #[must_use]
    pub fn stmt_param_count(&self, id: StmtId) -> usize {
        usize::try_from(self.number(id, ffi::sqlite3_bind_parameter_count)).unwrap_or(0)
    }

    /// The number of columns in a row of the statement; 0 when it yields none.
    #[must_use]
    pub fn column_count(&self, id: StmtId) -> usize {
        usize::try_from(self.number(id, ffi::sqlite3_column_count)).unwrap_or(0)
    }

    /// Whether the statement itself writes nothing. Caution: also true for BEGIN, COMMIT and the like, and
    /// false for writes to temporary tables.
    #[must_use]
    pub fn readonly(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_readonly) != 0
    }

    /// Whether the statement is an EXPLAIN or EXPLAIN QUERY PLAN.
    #[must_use]
    pub fn is_explain(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_isexplain) != 0
    }

    /// How the statement begins or ends a transaction, if it does, as SQLite parsed it.
    #[must_use]
    pub fn boundary(&self, id: StmtId) -> Option<&Boundary> {
        self.heard(id)?.boundary.as_ref()
    }

    pub(super) fn heard(&self, id: StmtId) -> Option<&Heard> {
        Some(&self.statements.slots.get(id.0)?.as_ref()?.heard)
    }

    /// Whether the statement undoes the changes after a savepoint, and leaves the transaction open.
    #[must_use]
    pub fn goes_back(&self, id: StmtId) -> bool {
        self.heard(id).is_some_and(|heard| heard.goes_back)
    }

    /// Whether the statement creates an index of existing rows.
    #[must_use]
    pub fn indexes(&self, id: StmtId) -> bool {
        self.heard(id).is_some_and(|heard| heard.indexes)
    }

    /// Whether the statement sets `PRAGMA secure_delete` for the replicated database.
    #[must_use]
    pub fn sets_secure_delete(&self, id: StmtId) -> bool {
        self.heard(id).is_some_and(|heard| heard.sets_secure_delete)
    }

    /// Whether the statement is a VACUUM.
    #[must_use]
    pub fn vacuums(&self, id: StmtId) -> bool {
        self.heard(id).is_some_and(|heard| heard.vacuums)
    }

    /// Whether the statement sets a PRAGMA without effect. Its row is only for those who want one.
    #[must_use]
    pub fn is_ignored_setting(&self, id: StmtId) -> bool {
        self.heard(id).is_some_and(|heard| heard.ignored_setting.is_some())
    }

    /// Whether SQLite has executed an instruction of the statement since the last call.
    pub fn has_executed(&mut self, id: StmtId) -> bool {
        let _guard = threads::enter();
        // SAFETY: `raw` gives live statements only.
        self.raw(id).is_some_and(|raw| unsafe {
            ffi::sqlite3_stmt_status(raw, ffi::SQLITE_STMTSTATUS_VM_STEP, 1) != 0
        })
    }

    /// Whether the statement is between its first step and its last.
    #[must_use]
    pub fn is_running(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_busy) != 0
    }

    /// Binds a parameter, counted from 1.
    ///
    /// # Errors
    /// [`SqlError`] when there is no such parameter, the value is too long, or the statement runs.
    pub fn bind(&mut self, id: StmtId, index: usize, value: ValueRef<'_>) -> Result<(), SqlError> {
        let _guard = threads::enter();
        let raw = self.raw(id).ok_or_else(no_statement)?;
        let index = c_int::try_from(index).unwrap_or(c_int::MAX);
        // SAFETY: the statement is live; SQLite copies texts and blobs before it returns.
        let code = unsafe {
            let copy = ffi::SQLITE_TRANSIENT();
            match value {
                ValueRef::Integer(value) => ffi::sqlite3_bind_int64(raw, index, value),
                ValueRef::Float(value) => ffi::sqlite3_bind_double(raw, index, value),
                ValueRef::Text(text) => {
                    let (start, utf8) = (text.as_ptr().cast(), UTF8);
                    ffi::sqlite3_bind_text64(raw, index, start, text.len() as u64, copy, utf8)
                }
                ValueRef::Blob(blob) => {
                    ffi::sqlite3_bind_blob64(raw, index, blob.as_ptr().cast(), blob.len() as u64, copy)
                }
                ValueRef::Null => ffi::sqlite3_bind_null(raw, index),
            }
        };
        if code == ffi::SQLITE_OK { Ok(()) } else { Err(self.last_error()) }
    }

    /// Sets all parameters to NULL.
    pub fn clear_bindings(&mut self, id: StmtId) {
        self.number(id, ffi::sqlite3_clear_bindings);
    }

    /// Runs the statement to its next row, or to its end.
    ///
    /// # Errors
    /// [`SqlError`] when the statement fails; it must be reset then.
    pub fn step(&mut self, id: StmtId) -> Result<Step, SqlError> {
        let _guard = threads::enter();
        let raw = self.raw(id).ok_or_else(no_statement)?;
        let kind = match self.heard(id) {
            _ if self.is_running(id) => Kind::Continued,
            Some(heard) if heard.alters || heard.vacuums => Kind::Reparse(raw, heard.depth),
            heard => Kind::Start(raw, heard.map(|heard| heard.depth).unwrap_or_default()),
        };
        if kind != Kind::Continued && !self.is_explain(id) {
            self.forget_stale_schema();
        }
        let rolls_back = self.heard(id).is_some_and(|heard| heard.rolls_back);
        // SAFETY: the statement is live, and `&mut` keeps others off the connection.
        let code = |conn: &Self| unsafe {
            interrupt::while_stepping(raw, &conn.shared.interrupted, rolls_back, || ffi::sqlite3_step(raw))
        };
        let step = |conn: &Self| match code(conn) {
            ffi::SQLITE_ROW => Ok(Step::Row),
            ffi::SQLITE_DONE => Ok(Step::Done),
            _ => Err(conn.last_error()),
        };
        let outcome = self.guarded(kind, step);
        if rolls_back && let Err(error) = &outcome {
            self.note_rollback_error(error);
        }
        // SQLite may have compiled the statement again, with other views.
        if kind != Kind::Continued
            && heard::take().reads_header
            && let Some(Some(statement)) = self.statements.slots.get_mut(id.0)
        {
            statement.heard.reads_header = true;
        }
        outcome
    }

    /// Ends a run of the statement; its transaction too, if it has one of its own. The step has already
    /// returned its errors, but for that of a commit that happens here, after a statement that was not run to
    /// its end.
    ///
    /// # Errors
    /// [`SqlError`] as the last step gave it, or as the commit gives it.
    pub fn reset(&mut self, id: StmtId) -> Result<(), SqlError> {
        let code = self.freeing(|conn| conn.number(id, ffi::sqlite3_reset));
        if code == ffi::SQLITE_OK { Ok(()) } else { Err(self.last_error()) }
    }

    /// Releases the statement; one from a cached text is kept for the next caller with that text.
    pub fn finalize(&mut self, id: StmtId) {
        self.freeing(|conn| conn.cache_or_finalize(id));
    }

    fn cache_or_finalize(&mut self, id: StmtId) {
        let Some(statement) = self.statements.remove(id) else { return };
        let _guard = threads::enter();
        let Some(text) = statement.text.as_ref() else { return finalize_raw(&statement) };
        let bytes = text.len();
        // SAFETY: the statement is live. The step has already returned the reset's error.
        unsafe {
            ffi::sqlite3_reset(statement.raw.as_ptr());
            ffi::sqlite3_clear_bindings(statement.raw.as_ptr());
        }
        self.statements.cache_bytes = self.statements.cache_bytes.saturating_add(bytes);
        self.statements.cache.push_back(statement);
        while self.statements.cache.len() > limits::STATEMENT_CACHE_COUNT_MAX
            || self.statements.cache_bytes > limits::STATEMENT_CACHE_BYTES_MAX
        {
            let Some(oldest) = self.statements.cache.pop_front() else { break };
            let oldest_bytes = oldest.text.as_ref().map_or(0, |text| text.len());
            self.statements.cache_bytes = self.statements.cache_bytes.saturating_sub(oldest_bytes);
            finalize_raw(&oldest);
        }
    }

    /// Releases the statement for good, as one that failed.
    pub fn discard(&mut self, id: StmtId) {
        if let Some(statement) = self.statements.remove(id) {
            let _guard = threads::enter();
            self.freeing(|_| finalize_raw(&statement));
        }
    }

    pub(super) fn finalize_all(&mut self) {
        let in_use = self.statements.slots.drain(..).flatten();
        in_use.chain(self.statements.cache.drain(..)).for_each(|statement| finalize_raw(&statement));
        self.statements = Statements::default();
    }

    /// The number of cached statements, and the bytes of their texts.
    #[must_use]
    pub fn cached_statements(&self) -> (usize, usize) {
        (self.statements.cache.len(), self.statements.cache_bytes)
    }
}

/// `SQLITE_UTF8` in the type that the call wants.
const UTF8: u8 = 1;

fn no_statement() -> SqlError {
    SqlError::new(codes::MISUSE, "no such statement")
}

/// The statement was taken out of its table: it cannot be used after this.
fn finalize_raw(statement: &Statement) {
    // SAFETY: made by `prepare`, owned by the caller, and not used again. The code repeats the last step's.
    unsafe { ffi::sqlite3_finalize(statement.raw.as_ptr()) };
}
