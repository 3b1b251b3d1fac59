//! What SQLite is told when something fails, and what people are told.

use std::fmt::Display;
use std::io::Write;

use dqlite_wire::Error;

use crate::host;

/// Codes of SQLite.
pub mod code {
    pub const ERROR: i32 = 1;
    pub const BUSY: i32 = 5;
    pub const IOERR: i32 = 10;
    pub const FULL: i32 = 13;
    pub const CANTOPEN: i32 = 14;
    pub const AUTH: i32 = 23;
    /// The transaction was rolled back.
    pub const ABORT_ROLLBACK: i32 = 516;
    /// Another program has written since the transaction began: it can be run again.
    pub const BUSY_SNAPSHOT: i32 = 517;
    /// `SQLITE_IOERR_COMMIT_ATOMIC`: the transaction may have been committed. Only for embedded nodes.
    pub const IN_DOUBT: i32 = 7690;
}

/// Prints a line for people. `eprintln!` would panic where nothing can be printed.
pub fn print(text: impl Display) {
    if let Some(host) = host::get() {
        // Callers are methods of the VFS, and the logger is the program's.
        let text = text.to_string();
        let _must_not_reach_c = std::panic::catch_unwind(|| (host.print)(&text));
        return;
    }
    let _nowhere_else_to_say_it = writeln!(std::io::stderr(), "dqlite: {text}");
}

/// A failure: SQLite's code, and a text. SQLite has no room for texts of a VFS: the last one is in `PRAGMA
/// dqlite_status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub code: i32,
    pub text: String,
}

impl Trouble {
    pub fn new(code: i32, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            // The codes of SQLite itself; those of the protocol have more bits.
            Error::Refused { code, .. } if code & 0xff != 0 && code < 1000 => {
                Self::new(i32::try_from(code).unwrap_or(code::IOERR), text)
            }
            _ => Self::new(code::IOERR, text),
        }
    }
}
