//! Compiling, running and releasing statements.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::ffi::{c_char, c_int};
use std::ptr::{self, NonNull};

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::depth::Depth;
use super::effects::{self, Boundary, StatementEffects};
use super::recursion::Kind;
use super::statements::{self, Statement, StmtId};
use super::{Conn, ValueRef, interrupt, threads};
use crate::base::sql_tokens::Tokens;

/// The result of preparing a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The statement; none when the text holds only blanks, comments and semicolons.
    pub id: Option<StmtId>,
    /// The position in the text after the statement's `;`.
    pub tail: usize,
}

/// Whether a statement will run again, which decides whether it is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    /// The cache is not used.
    Never,
    /// A text that was sent for one run. If it is long, it is cached from its second use on.
    Possible,
    /// It is cached at once.
    Likely,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A row is there to be read.
    Row,
    /// The statement is done.
    Done,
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
        self.prepare_for(sql, if cached { Reuse::Likely } else { Reuse::Never })
    }

    /// Like [`Self::prepare`], for any kind of reuse.
    ///
    /// # Errors
    /// As for [`Self::prepare`].
    pub fn prepare_for(&mut self, sql: &[u8], reuse: Reuse) -> Result<Prepared, SqlError> {
        let text = sql.strip_suffix(b"\0").unwrap_or(sql);
        if text.is_empty() {
            return Ok(Prepared { id: None, tail: 0 });
        }
        if reuse != Reuse::Never {
            self.outdate_after_transaction()?;
            if let Some((id, tail)) = self.statements.reuse(text) {
                return Ok(Prepared { id: Some(id), tail });
            }
        }
        let cached = match reuse {
            Reuse::Never => false,
            Reuse::Possible => self.statements.admit(text),
            Reuse::Likely => true,
        };
        let _guard = threads::enter();
        self.forget_stale_schema();
        let prepared = self.compile(sql, cached)?;
        // A virtual table compiles writes of its own at its first use, which the authorizer cannot tell from the statement's.
        let is_ambiguous = |effects: &StatementEffects| {
            effects.is_reusable && effects.writes_rows && effects.writes_local_rows
        };
        if let Some(id) = prepared.id.filter(|id| self.effects(*id).is_some_and(is_ambiguous)) {
            self.discard(id);
            return self.compile(sql, cached);
        }
        Ok(prepared)
    }

    /// A statement that is `cached` may live long, so it takes no lookaside memory.
    pub(super) fn compile(&mut self, sql: &[u8], cached: bool) -> Result<Prepared, SqlError> {
        let _guard = threads::enter();
        let text = sql.strip_suffix(b"\0").unwrap_or(sql);
        let Ok(length) = c_int::try_from(sql.len()) else {
            return Err(SqlError::new(codes::TOOBIG, "string or blob too big"));
        };
        let depth = Depth::of(sql)?;
        let mut raw = ptr::null_mut();
        let mut end = ptr::null();
        let start = sql.as_ptr().cast::<c_char>();
        let flags = if cached { ffi::SQLITE_PREPARE_PERSISTENT } else { 0 };
        let compile = |conn: &Self| {
            let db = conn.db.as_ptr();
            let _of_an_earlier_one = effects::take();
            // SAFETY: the handle is open, the text has this length, and both out-pointers are valid.
            let code =
                || unsafe { ffi::sqlite3_prepare_v3(db, start, length, flags, &raw mut raw, &raw mut end) };
            match interrupt::watch(code) {
                (ffi::SQLITE_OK, _) => Ok(()),
                (_, true) => Err(interrupt::error()),
                (_, false) => Err(conn.last_error()),
            }
        };
        let verb = Tokens::new(sql).next();
        let begins_with = |words| verb.is_some_and(|verb| verb.is(words));
        let rolls_back = begins_with(&["ROLLBACK"]);
        let compiled = self.guarded(Kind::Compile(depth), compile);
        let effects = effects::take();
        self.note_compiled(&effects);
        if rolls_back && let Err(error) = &compiled {
            self.note_rollback_error(error);
        }
        compiled?;
        // The end lies within the text, or is null when there was none to look at.
        let tail = if end.is_null() { text.len() } else { end.addr().saturating_sub(start.addr()) };
        let tail = tail.min(text.len());
        let Some(raw) = NonNull::new(raw) else { return Ok(Prepared { id: None, tail }) };
        let is_reusable = statements::is_reusable(sql);
        let effects =
            StatementEffects { vacuums: begins_with(&["VACUUM"]), rolls_back, is_reusable, depth, ..effects };
        // SAFETY: the statement is new, and the connection drops its statements before it closes.
        let statement = unsafe { Statement::new(raw, effects) };
        let id = match statement.effects.ignored_setting {
            Some(name) => self.prepare_reading(name)?,
            None if cached && is_reusable => Some(self.statements.insert_reusable(statement, text, tail)),
            None => Some(self.statements.insert(statement)),
        };
        Ok(Prepared { id, tail })
    }

    /// Compiles the statement that reads a PRAGMA, in place of one that sets it.
    fn prepare_reading(&mut self, pragma: &'static str) -> Result<Option<StmtId>, SqlError> {
        let id = self.compile(format!("PRAGMA {pragma}").as_bytes(), false)?.id;
        if let Some(statement) = id.and_then(|id| self.statements.get_mut(id)) {
            statement.effects.ignored_setting = Some(pragma);
        }
        Ok(id)
    }

    /// Whether `sql` holds nothing but whitespace, comments and semicolons. Text that does not compile is not blank.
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
        self.statements.get(id).map(Statement::raw)
    }

    /// An `int` property of the statement, from a getter without other arguments.
    fn number(&self, id: StmtId, call: unsafe extern "C" fn(*mut ffi::sqlite3_stmt) -> c_int) -> c_int {
        let _guard = threads::enter();
        // SAFETY: all callers in this file pass getters of a statement, and `raw` gives live ones only.
        self.raw(id).map_or(0, |raw| unsafe { call(raw) })
    }

    /// The highest parameter index.
    pub fn stmt_param_count(&self, id: StmtId) -> usize {
        usize::try_from(self.number(id, ffi::sqlite3_bind_parameter_count)).unwrap_or(0)
    }

    /// The number of columns in a row of the statement; 0 when it yields none.
    pub fn column_count(&self, id: StmtId) -> usize {
        usize::try_from(self.number(id, ffi::sqlite3_column_count)).unwrap_or(0)
    }

    /// Whether the statement itself writes nothing. Caution: also true for BEGIN, COMMIT and the like, and
    /// false for writes to temporary tables.
    pub fn readonly(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_readonly) != 0
    }

    /// Whether the statement is an EXPLAIN or EXPLAIN QUERY PLAN.
    pub fn is_explain(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_isexplain) != 0
    }

    /// How the statement begins or ends a transaction, if it does, as SQLite parsed it.
    pub fn boundary(&self, id: StmtId) -> Option<&Boundary> {
        self.effects(id)?.boundary.as_ref()
    }

    pub(super) fn effects(&self, id: StmtId) -> Option<&StatementEffects> {
        Some(&self.statements.get(id)?.effects)
    }

    /// Whether the statement undoes the changes after a savepoint, and leaves the transaction open.
    pub fn rolls_back_to_savepoint(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.rolls_back_to_savepoint)
    }

    /// Whether the statement is a ROLLBACK, of the transaction or to a savepoint.
    pub fn rolls_back(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.rolls_back)
    }

    /// Whether the statement creates an index of existing rows.
    pub fn indexes(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.indexes)
    }

    /// Whether the statement sets `PRAGMA secure_delete` for the replicated database.
    pub fn sets_secure_delete(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.sets_secure_delete)
    }

    /// Whether the statement is a VACUUM.
    pub fn vacuums(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.vacuums)
    }

    /// Whether the statement sets a PRAGMA without effect. Its row matters only to callers that expect rows.
    pub fn is_ignored_setting(&self, id: StmtId) -> bool {
        self.effects(id).is_some_and(|effects| effects.ignored_setting.is_some())
    }

    /// Whether SQLite has executed an instruction of the statement since the last call.
    pub fn take_executed(&mut self, id: StmtId) -> bool {
        let _guard = threads::enter();
        self.statements.get(id).is_some_and(|it| it.status(ffi::SQLITE_STMTSTATUS_VM_STEP, true) != 0)
    }

    /// Whether the statement is between its first step and its last.
    pub fn is_running(&self, id: StmtId) -> bool {
        self.number(id, ffi::sqlite3_stmt_busy) != 0
    }

    /// Binds a parameter, counted from 1.
    ///
    /// # Errors
    /// [`SqlError`] when there is no such parameter, the value is too long, or the statement runs.
    pub fn bind(&mut self, id: StmtId, index: usize, value: ValueRef<'_>) -> Result<(), SqlError> {
        let _guard = threads::enter();
        let statement = self.statements.get_mut(id).ok_or_else(no_statement)?;
        if statement.bindings.bind(index, value) { Ok(()) } else { Err(self.last_error()) }
    }

    /// Sets all parameters to NULL. The statement must not be running.
    pub fn clear_bindings(&mut self, id: StmtId) {
        let _guard = threads::enter();
        if let Some(statement) = self.statements.get_mut(id) {
            statement.bindings.clear();
        }
    }

    /// Runs the statement to its next row, or to its end.
    ///
    /// # Errors
    /// [`SqlError`] when the statement fails; it must be reset then.
    pub fn step(&mut self, id: StmtId) -> Result<Step, SqlError> {
        let _guard = threads::enter();
        let raw = self.raw(id).ok_or_else(no_statement)?;
        let kind = match self.effects(id) {
            _ if self.is_running(id) => Kind::Continued,
            Some(effects) if effects.alters || effects.vacuums => Kind::Reparse(raw, effects.depth),
            effects => Kind::Start(raw, effects.map(|effects| effects.depth).unwrap_or_default()),
        };
        if kind != Kind::Continued {
            self.begin_run(id);
        }
        let rolls_back = self.rolls_back(id);
        // SAFETY: the statement is live, and `&mut` keeps others off the connection.
        let code = |conn: &Self| unsafe {
            interrupt::while_stepping(raw, &conn.shared.interrupted, rolls_back, || ffi::sqlite3_step(raw))
        };
        let step = |conn: &Self| match interrupt::watch(|| code(conn)) {
            // A query's row may be based on a partial result. Other statements that succeed have had their effects.
            (ffi::SQLITE_ROW | ffi::SQLITE_DONE, true) if conn.readonly(id) && conn.column_count(id) > 0 => {
                Err(interrupt::error())
            }
            (ffi::SQLITE_ROW, _) => Ok(Step::Row),
            (ffi::SQLITE_DONE, _) => Ok(Step::Done),
            (_, true) => Err(interrupt::error()),
            (_, false) => Err(conn.last_error()),
        };
        let outcome = self.guarded(kind, step);
        if rolls_back && let Err(error) = &outcome {
            self.note_rollback_error(error);
        }
        if kind != Kind::Continued {
            let nested = effects::take();
            self.note_started(id, &nested);
            // SQLite may have compiled the statement again, with other views.
            if let Some(statement) = self.statements.get_mut(id) {
                statement.effects.reads_header |= nested.reads_header;
                nested.names.iter().for_each(|name| statement.effects.add_name(name));
            }
        }
        outcome
    }

    fn begin_run(&mut self, id: StmtId) {
        let Some(statement) = self.statements.get_mut(id) else { return };
        statement.bindings.complete();
        if !self.is_explain(id) {
            self.forget_stale_schema();
        }
    }

    /// Ends a run of the statement; its transaction too, if it has one of its own. The step has already returned its
    /// errors, except that of a commit that happens here, after a statement that was not run to its end.
    ///
    /// # Errors
    /// [`SqlError`] as the last step gave it, or as the commit gives it.
    pub fn reset(&mut self, id: StmtId) -> Result<(), SqlError> {
        let code = self.freeing(|conn| conn.number(id, ffi::sqlite3_reset));
        if code == ffi::SQLITE_OK { Ok(()) } else { Err(self.last_error()) }
    }

    /// Releases the statement; one from a cached text is kept for the next caller with that text.
    pub fn finalize(&mut self, id: StmtId) {
        let _guard = threads::enter();
        self.freeing(|conn| conn.statements.release(id));
    }

    /// Finalizes the statement without caching it, for example after a failure.
    pub fn discard(&mut self, id: StmtId) {
        let _guard = threads::enter();
        self.freeing(|conn| drop(conn.statements.remove(id)));
    }

    /// The number of cached statements, and their memory.
    pub fn cached_statements(&self) -> (usize, usize) {
        self.statements.cached()
    }

    /// Takes the statement's counts of full-scan steps, sorts, and rows in automatic indexes.
    pub fn take_scan_counts(&mut self, id: StmtId) -> [u64; 3] {
        let _guard = threads::enter();
        let Some(statement) = self.statements.get(id) else { return [0; 3] };
        [ffi::SQLITE_STMTSTATUS_FULLSCAN_STEP, ffi::SQLITE_STMTSTATUS_SORT, ffi::SQLITE_STMTSTATUS_AUTOINDEX]
            .map(|counter| statement.status(counter, true).cast_unsigned().into())
    }

    /// The rows that the statement has just changed; 0 unless it is an INSERT, UPDATE or DELETE.
    pub fn changed_rows(&self, id: StmtId) -> u64 {
        if self.writes_rows(id) { self.changes().cast_unsigned().into() } else { 0 }
    }

    /// Takes the number of pages that the connection has written.
    pub fn take_pages_written(&mut self) -> u64 {
        let _guard = threads::enter();
        let mut pages = 0;
        let mut unused = 0;
        let counter = ffi::SQLITE_DBSTATUS_CACHE_WRITE;
        // SAFETY: the handle is open, and both out-pointers are valid.
        unsafe { ffi::sqlite3_db_status(self.db.as_ptr(), counter, &raw mut pages, &raw mut unused, 1) };
        pages.cast_unsigned().into()
    }
}

fn no_statement() -> SqlError {
    SqlError::new(codes::MISUSE, "no such statement")
}
