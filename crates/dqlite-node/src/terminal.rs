//! Standard output and standard error. The reader of a pipe may close it early, as `| head` does, or may have died. The
//! program still finishes its work and exits with the usual status.
//!
//! Names, values and errors come from clients, and a terminal would obey their control characters. Messages always
//! show those as escapes, since logs end up on terminals too. Data is exact in files and pipes.

pub mod cancel;
pub mod log;
pub mod progress;
pub mod signal;
pub mod table;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::{LazyLock, Once};

use dqlite::admin::{WhenFull, log_output};
pub use dqlite_server::messages::elapsed;
use dqlite_server::messages::{MessageKind, Sink, escape};

/// Completed once messages go through the library's queue.
static QUEUED: Once = Once::new();

/// The standard output for data. A terminal gets no control characters but line feeds and tabs, so each write must
/// consist of whole characters.
pub struct StrictStdout;

impl Write for StrictStdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
        if *IS_TERMINAL {
            io::stdout().write_all(escape(bytes, &['\n', '\t']).as_bytes()).map(|()| bytes.len())
        } else {
            io::stdout().write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// Like [`StrictStdout`], but discards the output once the pipe is closed.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_broken_pipe(StrictStdout.write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_broken_pipe(StrictStdout.flush(), ())
    }
}

fn ignore_broken_pipe<T>(written: io::Result<T>, unread: T) -> io::Result<T> {
    written.or_else(|error| if error.kind() == ErrorKind::BrokenPipe { Ok(unread) } else { Err(error) })
}

/// Prints one line, ignoring a closed pipe. Line feeds within it are escaped too: see [`print_lines`].
pub fn print(line: impl Display) -> io::Result<()> {
    print_lines(visible(line.to_string()))
}

/// Prints lines that the program has laid out itself.
pub fn print_lines(lines: impl Display) -> io::Result<()> {
    Stdout.write_all(format!("{lines}\n").as_bytes())
}

/// Prints one line for the user or the log, which is lost if it cannot be written.
pub fn print_error(line: impl Display) {
    write_message(line, WhenFull::Drop);
}

/// From now on no message waits for the reader of the standard error. This is for services, which call
/// [`log::finish`] before they exit.
pub fn queue_messages() {
    QUEUED.call_once(|| {
        // A thread that blocks in the default hook would never report its failure to the node.
        std::panic::set_hook(Box::new(|panic| {
            let thread = std::thread::current();
            let trace = Backtrace::capture();
            let trace =
                if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
            log_output::write(
                format!("thread '{}' {panic}\n{trace}", thread.name().unwrap_or("-")),
                WhenFull::Keep,
            );
            log_output::flush();
        }));
    });
}

fn write_message(line: impl Display, when_full: WhenFull) {
    let line = visible(line.to_string()) + "\n";
    if QUEUED.is_completed() {
        log_output::write(line, when_full);
    } else {
        // The library's earlier lines come first.
        log_output::flush();
        drop(io::stderr().write_all(line.as_bytes()));
    }
}

/// Prints a warning: the work continues, though not quite as the user may expect.
pub fn warn(line: impl Display) {
    print_error(format_args!("dqlite-node: warning: {line}"));
}

/// The text on one line, with escapes for control characters and for bytes that are not UTF-8.
pub fn visible(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), &[])
}

/// From now on the messages of `dqlite_server` go to the standard error.
pub fn install() {
    dqlite_server::messages::install(&Stderr);
}

struct Stderr;

impl Sink for Stderr {
    fn configure(&self, level: Option<u64>) {
        log::configure(level);
    }

    fn write(&self, kind: MessageKind, text: &dyn Display) {
        match kind {
            MessageKind::LogInfo => log::info(text),
            MessageKind::LogWarning => log::warn(text),
            MessageKind::LogError => log::error(text),
            MessageKind::Warning => warn(text),
            MessageKind::Remark => print_error(format_args!("dqlite-node: {text}")),
        }
    }

    fn progress(&self, what: &'static str) -> Box<dyn dqlite_server::messages::progress::Progress> {
        Box::new(progress::Progress::show(what))
    }
}

#[cfg(test)]
mod tests {
    use super::{escape, visible};

    #[test]
    fn nothing_is_left_that_a_terminal_obeys() {
        let text = b"\x1b[2J\x07\r\n\t\x7f\xc2\x9b\x9b caf\xc3\xa9 \\";
        assert_eq!(visible(text), "\\u{1b}[2J\\u{7}\\r\\n\\t\\u{7f}\\u{9b}\\x9b café \\");
        assert_eq!(visible("\u{2028}\u{2029}\u{202e}\u{2066}"), r"\u{2028}\u{2029}\u{202e}\u{2066}");
        let words = "שלום\u{200f} می\u{200c}شود 1\u{202f}234";
        assert_eq!(visible(words), words);
        assert_eq!(escape(b"a\r\n\tb", &['\n', '\t']), "a\\r\n\tb");
    }
}
