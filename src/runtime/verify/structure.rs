//! Structural check of this node's copy of a database, which helps the operator to choose between replicas that differ.
//!
//! The check of the b-trees works with any schema. Only SQLite can compare indexes with their tables. Neither pauses for
//! writers, since a quarantine waits for the result.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::bounded;
use dqlite_formats::btree::{Pages, header};

use super::Pace;
use crate::base::PageNo;
use crate::codec::client::verify::TaskState;
use crate::pages::{Database, Page, Version, View, WriterId};
use crate::runtime::os::threads;
use crate::sqlite::{Conn, ConnOptions, codes};
use crate::vfs::Control;

/// Checks the committed version.
pub fn check_structure(database: Option<Arc<Database>>, pace: &Pace) -> TaskState {
    let Some(database) = database else { return TaskState::Failed("it has no such database".to_owned()) };
    let checked = database.private_copy().map_err(io::Error::other).and_then(|copy| {
        match btree_damage(&copy.pin(View::Committed), pace) {
            None => integrity_damage(copy, pace),
            damage => Ok(damage),
        }
    });
    checked.map_or_else(|error| TaskState::Failed(error.to_string()), TaskState::StructureChecked)
}

fn btree_damage(version: &Version, pace: &Pace) -> Option<String> {
    let count = version.n_pages();
    let size = version.page_size();
    let read = |no| {
        // Cancellation looks like damage here, which is harmless: the result is discarded.
        pace.pause(Duration::ZERO).map_err(|error| error.to_string())?;
        let page = version.scan(PageNo(no)).map_err(|error| error.0)?;
        Ok(page.map_or_else(|| Page::zeroed(size).shared(), |page| page.shared()))
    };
    let header = read(1).and_then(|first| header::check(&first));
    header.and_then(|()| dqlite_formats::btree::check(Pages { count, size, read: &read })).err()
}

/// SQLite runs on another thread, so that this one can interrupt it when the task is cancelled.
fn integrity_damage(copy: Arc<Database>, pace: &Pace) -> io::Result<Option<String>> {
    let (opened, interrupter) = bounded(1);
    let (finished, result) = bounded(1);
    let thread = threads::start_for_sql("dqlite-check", move || {
        let options = ConnOptions { untrusted: true, ..ConnOptions::default() };
        // Both receivers outlive this thread.
        let _ = finished.send(Conn::open(&Control::new(copy, WriterId(0)), &options).and_then(|mut conn| {
            let _ = opened.send(conn.interrupter());
            conn.check_integrity()
        }));
    })?;
    let checked = pace.receive(&result);
    interrupter.iter().for_each(|interrupter| interrupter.interrupt());
    thread.join().map_err(|_| io::Error::other("its thread panicked"))?;
    match checked? {
        Ok(damage) => Ok(damage.map(|text| String::from_utf8_lossy(&text).into_owned())),
        Err(error) if error.primary() == codes::CORRUPT => Ok(Some(error.to_string())),
        // The schema may need a function or a collation that only the application has.
        Err(error) => Err(io::Error::other(format!("its b-trees are sound; integrity_check: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for a file in which the first occurrence of `old` has become `new`.
    fn check(old: &[u8], new: &[u8]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sql = "CREATE TABLE t(a COLLATE nocase UNIQUE, b); INSERT INTO t VALUES('indexed', 'plain')";
        rusqlite::Connection::open(file.path()).unwrap().execute_batch(sql).unwrap();
        let mut bytes = std::fs::read(file.path()).unwrap();
        let at = bytes.windows(old.len()).position(|it| it == old).unwrap();
        bytes[at..at + new.len()].copy_from_slice(new);
        let pages = (1..).map(PageNo).zip(bytes.chunks(4096).map(Page::from_slice));
        let (pace, _progress) = Pace::new(Arc::default());
        match check_structure(Database::from_snapshot(b"a", 4096, pages, 3).ok(), &pace) {
            TaskState::StructureChecked(damage) => damage.unwrap_or_else(|| "passes".to_owned()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn damage_to_pages_indexes_and_the_schema_is_told_from_what_cannot_be_checked() {
        // SQLite 3.34 goes on without the table that it cannot parse.
        let is_old = crate::sqlite::threads::library_version() < 3_035_000;
        let malformed = if is_old { "*** in database main" } else { "malformed database schema" };
        for (found, expected) in [
            (check(b"plain", b"other"), "passes"),
            (check(b"indexed", b"changed"), "row 1 missing from index"),
            (check(b"\x0d\0\0\0\x01", b"\x0c"), "page 2: "),
            (check(b"TABLE", b"FABLE"), malformed),
            (check(b"nocase", b"custom"), "Failed(\"its b-trees are sound"),
        ] {
            assert!(found.starts_with(expected), "{expected}: {found}");
        }
    }
}
