//! SQLite files as programs with collations and functions of their own have them, and their comparison.

use std::path::Path;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::Value;

use crate::manage::{on, stdout};
use crate::support::Node;

/// Opens a file with a collation whose order is far from that of the bytes, and a function.
pub fn open(path: &Path) -> Connection {
    let database = Connection::open(path).unwrap();
    database.create_collation("backwards", |a, b| a.chars().rev().cmp(b.chars().rev())).unwrap();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    let kind = |call: &mut rusqlite::functions::Context<'_>| Ok(call.get_raw(0).data_type().to_string());
    database.create_scalar_function("kind", 1, flags, kind).unwrap();
    database.execute_batch("PRAGMA synchronous = OFF; PRAGMA ignore_check_constraints = ON").unwrap();
    database
}

/// Makes a file. No pragma is set before the script, which may choose the page size.
pub fn create(path: &Path, script: &str) {
    open(path).execute_batch(script).unwrap_or_else(|error| panic!("{error}: {script}"));
}

pub fn rows(database: &Connection, query: &str) -> Vec<Vec<Value>> {
    let mut statement = database.prepare(query).unwrap_or_else(|error| panic!("{query}: {error}"));
    let count = statement.column_count();
    let rows = statement.query_map([], |row| (0..count).map(|at| row.get(at)).collect());
    rows.unwrap().collect::<Result<_, _>>().unwrap()
}

/// All that a program can see of a database, after SQLite has compared each index with its table.
pub fn content(path: &Path) -> Vec<Vec<Value>> {
    let database = open(path);
    let check = rows(&database, "PRAGMA integrity_check");
    assert_eq!(check, [[Value::Text("ok".into())]], "{}", path.display());
    let mut all = rows(&database, "SELECT type, name, tbl_name, sql FROM sqlite_schema");
    for pragma in ["user_version", "application_id", "auto_vacuum", "encoding"] {
        all.extend(rows(&database, &format!("PRAGMA {pragma}")));
    }
    for table in
        rows(&database, "SELECT name, sql LIKE '%WITHOUT ROWID' FROM sqlite_schema WHERE type = 'table'")
    {
        let [Value::Text(name), Value::Integer(has_no_rowid)] = &table[..] else { panic!("{table:?}") };
        let rowid = if *has_no_rowid == 1 { "" } else { "rowid, " };
        all.extend(rows(&database, &format!("SELECT {rowid}* FROM \"{name}\"")));
    }
    all
}

/// The content of a database of the cluster. `scratch` is replaced.
pub fn served(node: &Node, database: &str, scratch: &Path) -> Vec<Vec<Value>> {
    stdout(&on(node, "backup", &[database, text(scratch)]));
    content(scratch)
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
