//! Human-readable messages, which go to stderr or to the host's logger.

use std::fmt::Display;
use std::io::Write;
use std::sync::OnceLock;

/// Set by the host, which then gets the messages in place of stderr.
pub static PRINT: OnceLock<fn(&str)> = OnceLock::new();

/// Prints one line. Unlike `eprintln!`, it does not panic if stderr cannot be written.
pub fn print(text: impl Display) {
    if let Some(print) = PRINT.get() {
        // The program's logger may panic, which must not unwind from a VFS method into SQLite.
        let text = text.to_string();
        let _must_not_reach_c = std::panic::catch_unwind(|| print(&text));
        return;
    }
    let _nowhere_else_to_say_it = writeln!(std::io::stderr(), "dqlite: {text}");
}
