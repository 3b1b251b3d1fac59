//! What the program does with SQLite itself: files of databases outside of a cluster.
//!
//! Clients can write any schema. A file with a malformed or a deeply nested one is handled like all others.
#![expect(unsafe_code, reason = "a function of SQLite has no safe wrapper")]

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{bail, ensure};
use dqlite_formats::btree::header;
use dqlite_os::threads::Builder;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, ffi};

/// The stack sizes to try, in order, for a thread that reads a schema. Only the used part of a stack takes memory. The
/// largest is enough for 2,000 generated columns that refer to each other, each nested 1,000 levels deep.
const STACK_BYTES: [usize; 3] = [1 << 30, 64 << 20, 2 << 20];

/// Whether the text ends a statement, as SQLite's own shell decides it.
pub fn is_complete_sql(sql: &str) -> bool {
    let Ok(sql) = CString::new(sql) else { return true };
    // SAFETY: the function reads a string that ends with a NUL.
    unsafe { ffi::sqlite3_complete(sql.as_ptr()) == 1 }
}

/// Whether the file begins as a database does.
pub fn is_database(path: &Path) -> bool {
    path.is_file() && read_header(path).is_ok_and(|first| first.starts_with(header::MAGIC))
}

/// The start of a file, as far as the functions of [`header`] look.
pub fn read_header(path: &Path) -> io::Result<Vec<u8>> {
    let mut first = Vec::new();
    File::open(path)?.take(128).read_to_end(&mut first)?;
    Ok(first)
}

/// The file that SQLite keeps beside a database, such as `-wal`.
pub fn beside(database: &Path, ending: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

/// Switches a database that has no WAL file to rollback journal mode, so that it can be opened in a read-only location.
pub fn leave_wal_mode(path: &Path) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all_at(&[1, 1], header::FORMATS as u64)
}

/// Checkpoints a database's WAL, or rolls back its hot journal.
pub fn recover(path: &Path) -> anyhow::Result<()> {
    with_deep_stack(&|| {
        let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        // This reads only the header. It comes first because `writable_schema` would also hide that the file is
        // truncated.
        database.pragma_query_value(None, "schema_version", |_| Ok(()))?;
        // Apple's SQLite begins in defensive mode, which ignores the pragma.
        database.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        database.pragma_update(None, "writable_schema", true)?;
        let mode: String = database.query_row("PRAGMA journal_mode = DELETE", [], |row| row.get(0))?;
        ensure!(mode == "delete", "expected journal mode delete, found {mode}");
        Ok(database.close().map_err(|(_, error)| error)?)
    })
}

/// Returns SQLite's error if it cannot parse the database's schema. Parsing evaluates nothing, and needs no collation
/// or function.
pub fn schema_error(path: &Path) -> anyhow::Result<Option<String>> {
    with_deep_stack(&|| {
        let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let error = database.prepare("SELECT * FROM sqlite_schema").err();
        Ok(error.map(|error| error.to_string().replace(char::is_control, " ")))
    })
}

/// The first complaint of `PRAGMA quick_check`. This evaluates the constraints and generated columns of the schema.
pub fn quick_check(path: &Path) -> anyhow::Result<Option<String>> {
    /// Bounds the memory for generated columns that expand exponentially.
    const INSTRUCTIONS_MAX: i32 = 10_000_000;
    with_deep_stack(&|| {
        // In a read-only database, SQLite ignores CHECK constraints.
        let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        database.pragma_update(None, "query_only", true)?;
        // SAFETY: the connection is open, and only this thread uses it.
        unsafe { ffi::sqlite3_limit(database.handle(), ffi::SQLITE_LIMIT_VDBE_OP, INSTRUCTIONS_MAX) };
        let found = database.query_row("PRAGMA quick_check(1)", [], |row| row.get(0));
        let found: String = found.unwrap_or_else(|error| error.to_string());
        Ok((found != "ok").then(|| found.replace(char::is_control, " ")))
    })
}

/// Runs `work` on a thread with a large stack: SQLite expands a schema recursively, without a limit.
pub fn with_deep_stack<T: Send>(work: &(impl Fn() -> anyhow::Result<T> + Sync)) -> anyhow::Result<T> {
    thread::scope(|scope| {
        for bytes in STACK_BYTES {
            if let Ok(thread) = Builder::default().stack_size(bytes).spawn_scoped(scope, work) {
                return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
        }
        bail!("cannot start a thread")
    })
}
