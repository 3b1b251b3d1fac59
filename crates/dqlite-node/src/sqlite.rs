//! What the program does with SQLite itself: files of databases outside of a cluster.
#![expect(unsafe_code, reason = "one function of SQLite has no safe wrapper")]

use std::ffi::CString;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags, ffi};

/// The size of pages in every database of a cluster.
const PAGE_BYTES: u32 = 4096;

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
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    let mode: String = database.query_row("PRAGMA journal_mode = DELETE", [], |row| row.get(0))?;
    ensure!(mode == "delete", "journal mode delete expected, found {mode}");
    database.close().map_err(|(_, error)| error)?;
    Ok(())
}

/// Whether the database has a table, or anything else that SQL creates.
pub fn has_schema(path: &Path) -> anyhow::Result<bool> {
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    Ok(database.query_row("SELECT EXISTS (SELECT * FROM sqlite_schema)", [], |row| row.get(0))?)
}

/// Writes a copy of the database in `from` to `to`, a file that does not exist, with pages as a cluster has them.
pub fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let place = from.display();
    // SQLite takes an empty file for a database.
    let found = std::fs::metadata(from).with_context(|| place.to_string())?;
    ensure!(found.is_file() && found.len() > 0, "{place}: an SQLite database expected");
    let failed = || format!("{place}: cannot copy it");
    let source = Connection::open_with_flags(from, OpenFlags::SQLITE_OPEN_READ_WRITE).with_context(failed)?;
    let check = source.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));
    let problem = check.with_context(|| format!("{place}: an SQLite database expected"))?;
    ensure!(problem == "ok", "{place}: the database is damaged: {}", problem.replace('\n', " "));
    let page_bytes: u32 = source.pragma_query_value(None, "page_size", |row| row.get(0))?;
    if page_bytes == PAGE_BYTES {
        let mut target = Connection::open(to).with_context(failed)?;
        let copied = Backup::new(&source, &mut target)?.step(-1).with_context(failed)?;
        ensure!(copied == StepResult::Done, "{place}: a program writes to it: try again when it has ended");
    } else {
        // Rows of tables without a key of their own may get other rowids.
        source.pragma_update(None, "page_size", PAGE_BYTES)?;
        let target = to.to_str().context("a path in UTF-8 expected")?;
        source.execute("VACUUM INTO ?1", [target]).with_context(failed)?;
    }
    settle(to).with_context(failed)
}
