//! The standard output and the standard error. Whoever reads them from a pipe may have enough, as in `| head`, or have
//! died: the program does its work, and has its exit status, all the same.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// The standard output, which drops what nobody reads.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        or_unread(io::stdout().write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        or_unread(io::stdout().flush(), ())
    }
}

fn or_unread<T>(written: io::Result<T>, unread: T) -> io::Result<T> {
    written.or_else(|error| if error.kind() == ErrorKind::BrokenPipe { Ok(unread) } else { Err(error) })
}

/// Prints a line, if anybody reads it.
pub fn print(line: impl Display) -> io::Result<()> {
    writeln!(Stdout, "{line}")
}

/// Prints a line for the user or the log, which is lost if it cannot be written.
pub fn print_error(line: impl Display) {
    drop(io::stderr().write_all(format!("{line}\n").as_bytes()));
}
