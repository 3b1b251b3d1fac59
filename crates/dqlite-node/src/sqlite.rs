//! What the program does with SQLite itself: files of databases outside of a cluster.
//!
//! Clients can write any schema. A file with a malformed or a deeply nested one is handled like all others.
#![expect(unsafe_code, reason = "two functions of SQLite have no safe wrapper")]

use std::ffi::CString;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::thread;

use anyhow::{Context, bail, ensure};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};

/// The size of pages in every database of a cluster.
const PAGE_BYTES: u32 = 4096;

/// Stack sizes for a thread that reads a schema, of which the first one that the system grants is used. Only the used
/// part takes memory. The first holds 2,000 generated columns, each 1,000 levels deep, that read each other.
const STACK_BYTES: [usize; 3] = [1 << 30, 64 << 20, 2 << 20];

/// The most instructions for the check of a database. Generated columns can double them with each column.
const CHECK_INSTRUCTIONS_MAX: i32 = 10_000_000;

/// Whether the text ends a statement, as SQLite's own shell decides it.
pub fn is_complete_sql(sql: &str) -> bool {
    let Ok(sql) = CString::new(sql) else { return true };
    // SAFETY: the function reads a string that ends with a NUL.
    unsafe { ffi::sqlite3_complete(sql.as_ptr()) == 1 }
}

/// Whether the file begins as a database does.
pub fn is_database(path: &Path) -> bool {
    let mut start = [0; 16];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && &start == b"SQLite format 3\0"
}

/// Makes a database that a server sent a file of its own: what is in its log goes into it, and it can be opened
/// anywhere, also where nothing can be written.
pub fn settle(path: &Path) -> anyhow::Result<()> {
    let mode = query::<String>(path, OpenFlags::SQLITE_OPEN_READ_WRITE, "PRAGMA journal_mode = DELETE")?;
    ensure!(mode == "delete", "journal mode delete expected, found {mode}");
    Ok(())
}

/// Whether the database has a table, or anything else that SQL creates.
pub fn has_schema(path: &Path) -> anyhow::Result<bool> {
    query(path, OpenFlags::SQLITE_OPEN_READ_ONLY, "SELECT EXISTS (SELECT * FROM sqlite_schema)")
}

/// Opens a file whose schema a client may have written. Its CHECK constraints are not run, and no part of it can
/// exchange addresses of this process with `fts3_tokenizer`.
fn open(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    let database = Connection::open_with_flags(path, flags)?;
    database.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, false)?;
    database.pragma_update(None, "ignore_check_constraints", true)?;
    Ok(database)
}

/// The one value of a statement that needs no more of the schema than SQLite can read.
fn query<T: rusqlite::types::FromSql + Send>(path: &Path, flags: OpenFlags, sql: &str) -> anyhow::Result<T> {
    with_deep_stack(&|| {
        let database = open(path, flags)?;
        // This reads the header alone. A writable schema would also hide that the file's end is missing.
        database.pragma_query_value(None, "schema_version", |_| Ok(()))?;
        database.pragma_update(None, "writable_schema", true)?;
        let value = database.query_row(sql, [], |row| row.get(0))?;
        database.close().map_err(|(_, error)| error)?;
        Ok(value)
    })
}

/// The first damage that SQLite's quick check finds in a database, or that keeps it from running.
///
/// # Errors
/// The file is not a database.
pub fn find_damage(path: &Path) -> anyhow::Result<Option<String>> {
    let place = path.display();
    // SQLite takes an empty file for a database.
    let found = std::fs::metadata(path).with_context(|| place.to_string())?;
    ensure!(found.is_file() && found.len() > 0, "{place}: an SQLite database expected");
    with_deep_stack(&|| {
        let database = open(path, OpenFlags::SQLITE_OPEN_READ_WRITE)
            .with_context(|| format!("{place}: cannot copy it"))?;
        // SAFETY: the connection is open, and only this thread uses it.
        unsafe { ffi::sqlite3_limit(database.handle(), ffi::SQLITE_LIMIT_VDBE_OP, CHECK_INSTRUCTIONS_MAX) };
        match database.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
            Ok(problem) => Ok((problem != "ok").then(|| problem.replace('\n', " "))),
            Err(error) if is_about_content(&error) => Ok(Some(error.to_string())),
            Err(error) => Err(error).with_context(|| format!("{place}: an SQLite database expected")),
        }
    })
}

/// Whether the schema or the rows of a database can cause this error, rather than its file.
fn is_about_content(error: &rusqlite::Error) -> bool {
    use ErrorCode::{CannotOpen, DatabaseBusy, NotADatabase, PermissionDenied, ReadOnly, SystemIoFailure};
    !matches!(
        error.sqlite_error_code(),
        Some(CannotOpen | DatabaseBusy | NotADatabase | PermissionDenied | ReadOnly | SystemIoFailure)
    )
}

/// Writes a copy of the database in `from` to `to`, a file that does not exist, with pages as a cluster has them.
pub fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let place = from.display();
    let failed = || format!("{place}: cannot copy it");
    with_deep_stack(&|| {
        let source = open(from, OpenFlags::SQLITE_OPEN_READ_WRITE).with_context(failed)?;
        // SQLite knows the page size only after it has read the header.
        source.pragma_query_value(None, "schema_version", |_| Ok(())).with_context(failed)?;
        let page_bytes: u32 = source.pragma_query_value(None, "page_size", |row| row.get(0))?;
        if page_bytes == PAGE_BYTES {
            let mut target = Connection::open(to).with_context(failed)?;
            let copied = Backup::new(&source, &mut target)?.step(-1).with_context(failed)?;
            ensure!(
                copied == StepResult::Done,
                "{place}: a program is writing to it: try again when it has finished"
            );
        } else {
            // Rows of tables without a key of their own may get other rowids.
            source.pragma_update(None, "page_size", PAGE_BYTES)?;
            let target = to.to_str().context("a path in UTF-8 expected")?;
            source.execute("VACUUM INTO ?1", [target]).with_context(failed)?;
        }
        Ok(())
    })?;
    settle(to).with_context(failed)
}

/// Runs `work` on a thread with a large stack: SQLite expands a schema recursively, without a limit.
fn with_deep_stack<T: Send>(work: &(impl Fn() -> anyhow::Result<T> + Sync)) -> anyhow::Result<T> {
    thread::scope(|scope| {
        for bytes in STACK_BYTES {
            if let Ok(thread) = thread::Builder::new().stack_size(bytes).spawn_scoped(scope, work) {
                return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
        }
        bail!("cannot start a thread")
    })
}
