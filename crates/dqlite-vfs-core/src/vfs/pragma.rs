//! The part of a PRAGMA that needs SQLite's connection. It calls SQLite, so no file may be borrowed meanwhile.
#![expect(unsafe_code, reason = "SQLite passes the texts of a PRAGMA as raw pointers")]

use std::ffi::{c_char, c_int};

use libsqlite3_sys as ffi;

use crate::file::Answer;
use crate::sqlite;

/// Carries out the answer to `SQLITE_FCNTL_PRAGMA`, and returns SQLite's code.
///
/// # Safety
/// `texts` is the argument of that call on `file`, and `db` is null or its connection.
pub unsafe fn finish(
    answer: Answer,
    db: *mut ffi::sqlite3,
    file: *mut ffi::sqlite3_file,
    texts: *mut *mut c_char,
) -> c_int {
    // SAFETY: by the contract above. The first text is the answer; the third is SQLite's own copy of the value, which it
    // reads after this call.
    unsafe {
        let (code, text) = match answer {
            Answer::Pass => return ffi::SQLITE_NOTFOUND,
            Answer::PassZero => {
                set_zero(texts);
                return ffi::SQLITE_NOTFOUND;
            }
            Answer::PassReloaded => {
                for schema in sqlite::schemas(db).iter().filter(|schema| sqlite::has_file(db, schema, file)) {
                    let _else_the_next_transaction_does = sqlite::run_pragma(db, schema, "schema_version");
                }
                return ffi::SQLITE_NOTFOUND;
            }
            Answer::SetUserVersion(version) => {
                let schema =
                    sqlite::schemas(db).into_iter().find(|schema| sqlite::has_file(db, schema, file));
                match schema.map(|schema| sqlite::run_pragma(db, &schema, &format!("user_version={version}")))
                {
                    // SQLite ignores a PRAGMA that it does not know.
                    Some(Ok(())) => return ffi::SQLITE_NOTFOUND,
                    Some(Err(failure)) => failure,
                    None => (
                        ffi::SQLITE_ERROR,
                        "this SQLite hides its connection: use dqlite-node sql".to_owned(),
                    ),
                }
            }
            Answer::Text(text) => (ffi::SQLITE_OK, text),
            Answer::Wal => {
                set_wal_in_attached(db, file).err().unwrap_or_else(|| (ffi::SQLITE_OK, "wal".to_owned()))
            }
        };
        texts.write(sqlite::text(&text));
        code
    }
}

/// Replaces the value of a PRAGMA with 0.
///
/// # Safety
/// `texts` is the argument of `SQLITE_FCNTL_PRAGMA`.
pub unsafe fn set_zero(texts: *mut *mut c_char) {
    // SAFETY: the third text is null or SQLite's own copy of the value. Unless it is empty, it has two bytes.
    unsafe {
        let value = texts.add(2).read();
        if !value.is_null() && value.read() != 0 {
            value.copy_from_nonoverlapping(c"0".as_ptr(), 2);
        }
    }
}

/// Sets WAL mode in the attached databases. A PRAGMA without a schema name goes to the main file but applies
/// to all databases, and SQLite does not say whether there was a schema name.
///
/// # Safety
/// As for [`finish`].
unsafe fn set_wal_in_attached(
    db: *mut ffi::sqlite3,
    file: *mut ffi::sqlite3_file,
) -> Result<(), (c_int, String)> {
    // SAFETY: by the contract above.
    unsafe {
        if !sqlite::has_file(db, c"main", file) {
            return Ok(());
        }
        let schemas = sqlite::schemas(db);
        let mut attached = schemas.iter().filter(|schema| ![c"main", c"temp"].contains(&schema.as_c_str()));
        attached.try_for_each(|schema| sqlite::run_pragma(db, schema, "journal_mode=WAL"))
    }
}
