//! Messages for people.

use std::fmt::Display;
use std::io::Write;
use std::sync::OnceLock;

/// Set by the host, which then gets the messages in place of stderr.
pub static PRINT: OnceLock<fn(&str)> = OnceLock::new();

/// Prints a line for people. `eprintln!` would panic where nothing can be printed.
pub fn print(text: impl Display) {
    if let Some(print) = PRINT.get() {
        // Callers are methods of the VFS, and the logger is the program's.
        let text = text.to_string();
        let _must_not_reach_c = std::panic::catch_unwind(|| print(&text));
        return;
    }
    let _nowhere_else_to_say_it = writeln!(std::io::stderr(), "dqlite: {text}");
}
