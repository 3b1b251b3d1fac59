//! The node's log on the standard error: the level and format of the library's lines, and the program's own lines.

use std::env;
use std::fmt::Display;
use std::sync::OnceLock;
use std::time::Duration;

use dqlite::admin::{LogFormat, WhenFull, announce_release, install_log, log_output};
use dqlite_formats::protocol::RELEASE;
use dqlite_formats::settings::LOG_LEVEL;

use crate::terminal::write_message;

/// How long a failed process waits for the log's reader. It must exit eventually, so that it can be restarted.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);

/// The least severe lines that are logged.
static LEVEL: OnceLock<u64> = OnceLock::new();

/// Levels, numbered as in `LIBDQLITE_TRACE`.
const INFO: u64 = 2;
const WARN: u64 = 3;

/// Sets the level. Without one, `LIBDQLITE_TRACE` has its usual effect.
pub fn configure(given: Option<u64>) {
    let level = *LEVEL.get_or_init(|| given.unwrap_or(LOG_LEVEL.default));
    let traced = ["LIBDQLITE_TRACE", "LIBCOWSQL_TRACE"].iter().any(|name| env::var_os(name).is_some());
    let level = (given.is_some() || !traced).then_some(level);
    let format = if level.is_some() { LogFormat::Plain } else { LogFormat::Trace };
    install_log(level, if is_journal() { LogFormat::Journal } else { format });
}

/// Whether the standard error leads to journald. A process may have inherited the variable without the stream.
fn is_journal() -> bool {
    let stream = rustix::fs::fstat(std::io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
    stream.is_ok_and(|stream| env::var("JOURNAL_STREAM") == Ok(stream))
}

/// Logs a line regardless of the log level, because scripts wait for it.
pub fn notice(text: impl Display) {
    write_after_release(5, text);
}

pub fn info(text: impl Display) {
    if is_logged(INFO) {
        write_after_release(6, text);
    }
}

pub fn warn(text: impl Display) {
    if is_logged(WARN) {
        write_after_release(4, text);
    }
}

pub fn error(text: impl Display) {
    write(3, text);
}

/// Waits for the queued lines before the process exits; longer if they say why it has failed.
pub fn finish(has_failed: bool) {
    if has_failed {
        log_output::flush_within(FAILURE_TIMEOUT);
    } else {
        log_output::flush();
    }
}

fn is_logged(level: u64) -> bool {
    LEVEL.get().is_none_or(|least| level >= *least)
}

/// The first line of the log names the release, unless it is an error: a refused start prints only the reason.
fn write_after_release(priority: u8, text: impl Display) {
    if is_logged(INFO) {
        announce_release(|| write(6, format_args!("release {RELEASE}")));
    }
    write(priority, text);
}

/// `priority` is that of syslog.
fn write(priority: u8, text: impl Display) {
    let prefix = if is_journal() { format!("<{priority}>") } else { String::new() };
    // Errors and notices are kept even if the queue is full.
    let when_full = if matches!(priority, 3 | 5) { WhenFull::Keep } else { WhenFull::Drop };
    write_message(format_args!("{prefix}dqlite-node: {text}"), when_full);
}
