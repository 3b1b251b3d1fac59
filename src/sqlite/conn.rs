//! One SQLite connection: open, state, interrupt, close.
//!
//! A connection is `Send` but not `Sync`: it is moved to the thread that uses it. Every call takes SQLite's
//! lock by itself. A caller that makes several in a row holds [`super::threads::enter`] around them.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::ffi::{CStr, c_int};
use std::fmt;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use libsqlite3_sys as ffi;

use super::codes::{self, SqlError};
use super::hooks::{self, Shared};
use super::invalidation::Invalidation;
use super::recursion::{FORGETS_SCHEMA_SINCE, Guard};
use super::statements::{Statements, StmtId};
use super::{rules, threads};
use crate::base::limits;
use crate::vfs::{self, Control};

pub use super::hooks::set_progress_hook;

/// Limit for SQLite's error texts: they quote their input, however long it was.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// From about this release on, SQLite draws no random number for a journal in its own memory.
const MEMORY_JOURNAL_NOT_RANDOM_SINCE: u32 = 3_045_000;

/// What `PRAGMA cache_size` returns if nobody has set it.
const SQLITE_DEFAULT_CACHE_SIZE: i64 = -2000;

/// Settings of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnOptions {
    /// The size of SQLite's own cache under a memory budget, in bytes.
    pub cache_budget: Option<usize>,
    /// Whether foreign keys are enforced from the start.
    pub foreign_keys: bool,
    /// Whether clients may have written the pages: cells get more checks.
    pub untrusted: bool,
    /// Whether SQL is refused that could damage the database: SQLite's defensive mode.
    pub defensive: bool,
    /// Whether all writes are refused, before they take a lock. Implies `defensive`.
    pub read_only: bool,
}

impl Default for ConnOptions {
    fn default() -> Self {
        Self { cache_budget: None, foreign_keys: true, untrusted: false, defensive: false, read_only: false }
    }
}

/// An open SQLite connection.
pub struct Conn {
    pub(super) db: NonNull<ffi::sqlite3>,
    pub(super) statements: Statements,
    pub(super) guard: Guard,
    /// The callbacks point to this, so it is dropped after the connection is closed.
    pub(super) shared: Arc<Shared>,
    failed_rollback: Option<SqlError>,
    /// The statement of [`Self::check_schema`].
    pub(super) schema_probe: Option<StmtId>,
    pub(super) invalidation: Invalidation,
    /// See [`Self::refuse_cascading_drops`].
    pub(super) refuses_cascading_drops: bool,
}

// SAFETY: a connection is used by one thread at a time, which `&mut` proves; SQLite allows the thread to change between
// calls. The statements move with the connection.
unsafe impl Send for Conn {}

/// Stops the statement that a connection runs, from any thread. The default one stops nothing.
#[derive(Clone, Default)]
pub struct Interrupter(Option<Arc<Shared>>);

impl Interrupter {
    /// Stops the running statement, or the next one: [`Conn::clear_interrupt`] cancels that.
    pub fn interrupt(&self) {
        if let Some(shared) = &self.0 {
            shared.interrupted.store(true, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Interrupter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Interrupter")
    }
}

impl fmt::Debug for Conn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Conn").field("db", &self.db).finish_non_exhaustive()
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        let _guard = threads::enter();
        self.freeing(|conn| conn.statements = Statements::default());
        // SAFETY: the last use of the handle; no statement is left.
        let code = self.freeing(|conn| unsafe { ffi::sqlite3_close(conn.db.as_ptr()) });
        if code != ffi::SQLITE_OK {
            // An extension keeps a statement of its own: the handle stays, so its callbacks' data must too.
            log::warn!("a SQLite connection cannot be closed, code {code}");
            std::mem::forget(Arc::clone(&self.shared));
        }
    }
}

impl Conn {
    /// Opens a connection to the database of `control`, which the connection's main file shares from now on.
    pub fn open(control: &Arc<Control>, options: &ConnOptions) -> Result<Self, SqlError> {
        if let Err(error) = threads::initialise(threads::Setting::Auto) {
            return Err(SqlError::new(codes::MISUSE, error.to_string()));
        }
        let _guard = threads::enter();
        vfs::register().map_err(|code| SqlError::new(code, "cannot register the VFS"))?;
        vfs::set_read_hook(super::interrupt::handle_many_reads);
        vfs::with_binding(Arc::clone(control), |name, vfs| Self::open_file(name, Some(vfs), options))
    }

    /// A private database in memory, without replication.
    #[cfg(test)]
    pub(super) fn open_memory(options: &ConnOptions) -> Result<Self, SqlError> {
        Self::open_file(c":memory:", None, options)
    }

    fn open_file(name: &CStr, vfs: Option<&CStr>, options: &ConnOptions) -> Result<Self, SqlError> {
        let mode = match options.read_only {
            true => ffi::SQLITE_OPEN_READONLY,
            false => ffi::SQLITE_OPEN_READWRITE | ffi::SQLITE_OPEN_CREATE,
        };
        let flags: c_int = mode | ffi::SQLITE_OPEN_NOMUTEX | ffi::SQLITE_OPEN_PRIVATECACHE;
        let mut db = ptr::null_mut();
        let vfs = vfs.map_or(ptr::null(), CStr::as_ptr);
        // SAFETY: NUL-terminated names and a valid out-pointer for the handle.
        let code = unsafe { ffi::sqlite3_open_v2(name.as_ptr(), &raw mut db, flags, vfs) };
        let Some(db) = NonNull::new(db) else {
            return Err(SqlError::new(code, "out of memory"));
        };
        // From here on dropping `conn` closes the handle.
        let shared = Arc::new(Shared::new());
        let mut conn = Self {
            db,
            statements: Statements::default(),
            guard: Guard::default(),
            shared,
            failed_rollback: None,
            schema_probe: None,
            invalidation: Invalidation::default(),
            refuses_cascading_drops: false,
        };
        if code != ffi::SQLITE_OK {
            return Err(conn.last_error());
        }
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_extended_result_codes(conn.db.as_ptr(), 1) };
        // The host's automatic extensions have run by now.
        let defensive = options.defensive || conn.switch(ffi::SQLITE_DBCONFIG_DEFENSIVE, None);
        let options = &ConnOptions { defensive, ..*options };
        conn.load_extensions()?;
        conn.install_guard()?;
        // An unreadable page may be repaired later, so SQLite must not keep the part of the schema that it has read.
        let can_reset = threads::library_version() >= FORGETS_SCHEMA_SINCE;
        match conn.configure(options) {
            // Some settings need the schema. A client must be able to repair one that SQLite cannot read, or to delete
            // its database.
            Err(error)
                if error.primary() == codes::CORRUPT || (error.code == codes::IOERR_READ && can_reset) =>
            {
                // Defensive mode ignores the pragma. The rules set the mode again.
                conn.switch(ffi::SQLITE_DBCONFIG_DEFENSIVE, Some(false));
                conn.run_all(b"PRAGMA writable_schema=ON")?;
                conn.configure(options)?;
                conn.run_all(b"PRAGMA writable_schema=RESET")?;
            }
            configured => configured?,
        }
        // SAFETY: the connection is open, and `shared` is dropped after it is closed.
        unsafe { hooks::install(conn.db.as_ptr(), Arc::as_ptr(&conn.shared)) }?;
        // SAFETY: the connection is open.
        unsafe { rules::impose(conn.db.as_ptr(), options) }?;
        Ok(conn)
    }

    /// Applies the initial settings. This runs before the authorizer is installed, since clients may not change some of
    /// them.
    fn configure(&mut self, options: &ConnOptions) -> Result<(), SqlError> {
        let foreign_keys = u8::from(options.foreign_keys);
        let journal = journal_mode(options);
        let cache_size = self.cache_size(options)?;
        let text = format!(
            "PRAGMA journal_mode={journal}; PRAGMA synchronous=OFF; PRAGMA foreign_keys={foreign_keys}; \
             PRAGMA mmap_size=9223372036854775807; PRAGMA cache_size={}; PRAGMA cache_spill={}",
            limits::CONNECTION_CACHE_PAGES,
            limits::CONNECTION_CHANGED_PAGES
        );
        self.run_all(text.as_bytes())?;
        if options.untrusted {
            self.run_all(b"PRAGMA cell_size_check=ON")?;
        }
        if options.read_only {
            // Otherwise SQLite would treat BEGIN IMMEDIATE as BEGIN, and write temporary tables.
            self.run_all(b"PRAGMA query_only=ON")?;
        }
        if !rules::knows_pragmas() {
            rules::set_known_pragmas(self.run_all(b"PRAGMA pragma_list")?);
        }
        // When it caches its first page, SQLite preallocates twenty pages, or the cache size if that is less. So make
        // it read the first page again before the cache gets its real size.
        self.release_cache();
        self.run_all(format!("PRAGMA schema_version; PRAGMA cache_size={cache_size}").as_bytes()).map(drop)
    }

    /// The value for `PRAGMA cache_size`: the host's, as far as a client could set it, or else the node's.
    fn cache_size(&mut self, options: &ConnOptions) -> Result<i64, SqlError> {
        let rows = self.run_all(b"PRAGMA cache_size")?;
        let found = rows.first().and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        Ok(match found {
            Some(size) if size != SQLITE_DEFAULT_CACHE_SIZE => rules::clamp_cache_size(size),
            _ => {
                let kib = options.cache_budget.unwrap_or(limits::WRITER_CACHE_BYTES).div_ceil(1024);
                -i64::try_from(kib).unwrap_or(i64::MAX)
            }
        })
    }

    /// The memory of SQLite's page caches.
    pub fn cache_bytes(&self) -> usize {
        let _guard = threads::enter();
        let mut bytes = 0;
        let mut peak = 0;
        // SAFETY: the handle is open, and both out-pointers are valid.
        unsafe {
            ffi::sqlite3_db_status(
                self.db.as_ptr(),
                ffi::SQLITE_DBSTATUS_CACHE_USED,
                &raw mut bytes,
                &raw mut peak,
                0,
            )
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Frees the cached pages that are neither changed nor in use.
    pub fn release_cache(&mut self) {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_db_release_memory(self.db.as_ptr()) };
    }

    /// Whether a transaction is open: begun by the client, and not rolled back by an error.
    pub fn in_transaction(&self) -> bool {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_get_autocommit(self.db.as_ptr()) == 0 }
    }

    /// Whether the open transaction has begun to write any database, even a temporary one.
    pub fn has_written(&self) -> bool {
        let _guard = threads::enter();
        // SAFETY: the handle is open; null stands for all its databases.
        unsafe { ffi::sqlite3_txn_state(self.db.as_ptr(), ptr::null()) == ffi::SQLITE_TXN_WRITE }
    }

    /// The rowid of the last row inserted by this connection.
    pub fn last_insert_rowid(&self) -> i64 {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_last_insert_rowid(self.db.as_ptr()) }
    }

    /// The rows changed by the last INSERT, UPDATE or DELETE of this connection; 32 bits as in C.
    pub fn changes(&self) -> i32 {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_changes(self.db.as_ptr()) }
    }

    /// All rows changed by this connection since it was opened, triggers' too.
    pub fn total_changes(&self) -> i32 {
        let _guard = threads::enter();
        // SAFETY: the handle is open.
        unsafe { ffi::sqlite3_total_changes(self.db.as_ptr()) }
    }

    /// A handle that stops this connection's statements from any thread.
    pub fn interrupter(&self) -> Interrupter {
        Interrupter(Some(Arc::clone(&self.shared)))
    }

    /// Whether an interrupt arrived that was not cleared yet.
    pub fn is_interrupted(&self) -> bool {
        self.shared.interrupted.load(Ordering::Relaxed)
    }

    /// Clears an interrupt, before the next statement. Only for the connection's owner while no statement
    /// runs.
    pub fn clear_interrupt(&self) {
        self.shared.interrupted.store(false, Ordering::Relaxed);
    }

    /// A measure of the work of all statements so far: one for about 1,000 instructions.
    pub fn progress_calls(&self) -> u64 {
        self.shared.progress_calls()
    }

    /// Makes statements fail as interrupted after this many more progress calls, or once the function returns `true`.
    /// `None` removes the limit.
    pub fn limit_progress_calls(&self, limit: Option<(u64, fn() -> bool)>) {
        let max = limit.map_or(u64::MAX, |(more, is_late)| {
            self.shared.is_late.get_or_init(|| is_late);
            self.progress_calls() + more
        });
        self.shared.progress_calls_max.store(max, Ordering::Relaxed);
    }

    /// Makes a running write statement fail: its writes are rolled back, with its transaction. That also ends the
    /// statements of virtual tables, and so the interrupt.
    pub fn abort(&mut self, id: StmtId) {
        let _guard = threads::enter();
        while self.is_running(id) {
            // SAFETY: the handle is open. The flag stops the running statements at their next instruction.
            unsafe { ffi::sqlite3_interrupt(self.db.as_ptr()) };
            if self.step(id).is_err() {
                break;
            }
        }
    }

    /// The error of a rollback that has left its transaction open. Only closing the connection can end that.
    pub fn failed_rollback(&self) -> Option<&SqlError> {
        self.failed_rollback.as_ref()
    }

    /// Records that a ROLLBACK failed to compile or to run. `SQLITE_ERROR` is ignored: it means a mistake in the
    /// statement, such as an unknown savepoint.
    pub(super) fn note_rollback_error(&mut self, error: &SqlError) {
        if error.primary() != codes::ERROR && self.in_transaction() {
            self.failed_rollback = Some(error.clone());
        }
    }

    /// The error of the last failed call on the connection.
    pub(super) fn last_error(&self) -> SqlError {
        // SAFETY: the handle is open.
        let code = unsafe { ffi::sqlite3_extended_errcode(self.db.as_ptr()) };
        // SAFETY: the handle is open; the text is NUL-terminated and valid until the next call, and copied.
        let message = unsafe { CStr::from_ptr(ffi::sqlite3_errmsg(self.db.as_ptr())) };
        let message = message.to_bytes();
        SqlError { code, message: message.get(..MESSAGE_BYTES_MAX).unwrap_or(message).to_vec() }
    }
}

/// The journal is a file of our VFS, where undoing costs only what is undone. But SQLite draws a random number for each
/// such file, and in single-thread mode that races with the host's own use of SQLite. There the journal stays in
/// SQLite's memory, unless a memory budget cannot afford its copies of all changed and freed pages.
fn journal_mode(options: &ConnOptions) -> &'static str {
    let avoids_race = threads::mode().is_some_and(|mode| mode.single)
        && threads::library_version() >= MEMORY_JOURNAL_NOT_RANDOM_SINCE;
    if avoids_race && options.cache_budget.is_none() { "MEMORY" } else { "DELETE" }
}
