//! `LIBDQLITE_TRACE`: log lines on stderr, for the whole process and its lifetime. Programs of cowsql set
//! `LIBCOWSQL_TRACE`. `LIBDQLITE_LOG_FORMAT` chooses the form of the lines.
//!
//! A Rust program that has set a logger of its own keeps it; then the variable has no effect.
#![expect(clippy::disallowed_methods, reason = "a log line carries the wall clock")]

pub mod output;
mod queue;

use std::fmt::Write as _;
use std::sync::{Once, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::base::{ProcessOnce, controls_display};
use crate::codec::RELEASE;
pub use queue::WhenFull;

/// Longer messages are cut.
const MESSAGE_BYTES_MAX: usize = 1023;

/// The form of all lines, once tracing is on.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Completed if the standard error and the choice of a logger belong to the program.
static LEFT_TO_PROGRAM: Once = Once::new();

/// The form of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// As in the C library, with the process, the thread and the place in the source.
    Trace,
    /// The time, the level and the message.
    Plain,
    /// The syslog priority as journald reads it, and the message.
    Journal,
}

impl LogFormat {
    fn from_environment(default: Self) -> Self {
        match std::env::var("LIBDQLITE_LOG_FORMAT").as_deref() {
            Ok("plain") => Self::Plain,
            Ok("journal") => Self::Journal,
            Err(std::env::VarError::NotPresent) => default,
            _ => Self::Trace,
        }
    }
}

/// From now on the library only calls the `log` crate, whose logger the program may set at any time, or never.
pub fn leave_to_program() {
    LEFT_TO_PROGRAM.call_once(|| ());
}

/// Turns tracing on when one of the variables is set, even to an empty text. Called at start and recover, and
/// when an earlier call fails.
pub fn install_from_environment() {
    if !LEFT_TO_PROGRAM.is_completed() {
        install(None, LogFormat::Trace);
    }
}

/// Turns tracing on at the `given` level, numbered as in the variables, or else as they say. `format` applies unless
/// the environment names one. The first call that turns it on decides.
pub fn install(given: Option<u64>, format: LogFormat) {
    static INSTALLED: Once = Once::new();
    let value = ["LIBDQLITE_TRACE", "LIBCOWSQL_TRACE"].into_iter().find_map(std::env::var_os);
    if let Some(level) = given.map(numbered_level).or(value.map(|value| level(&value.to_string_lossy()))) {
        INSTALLED.call_once(|| {
            // Fails where the program has set a logger: that one gets the lines then.
            if log::set_logger(&Stderr).is_ok() {
                FORMAT.get_or_init(|| LogFormat::from_environment(format));
                log::set_max_level(level);
                output::prepare();
            }
        });
    }
}

/// Logs a call that failed before a start turned tracing on: otherwise the reason would be lost. A program that
/// chooses a format knows this library, and reports the error itself.
pub fn log_refusal(text: impl std::fmt::Display) {
    install_from_environment();
    match format() {
        LogFormat::Trace => log::warn!("{text}"),
        LogFormat::Plain | LogFormat::Journal => log::debug!("{text}"),
    }
}

/// Writes an already logged warning directly to stderr, if the log level hides it.
pub fn alert(text: &str) {
    if !log::log_enabled!(Level::Warn) && !LEFT_TO_PROGRAM.is_completed() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut record = Record::builder();
        let message = format_args!("libdqlite: {text}");
        let line = line(LogFormat::Plain, now, 0, "", &record.level(Level::Warn).args(message).build());
        output::write(line, WhenFull::Keep);
    }
}

/// Calls `write_line`, unless this process has already logged its release. A program that logs beside the library
/// names the release through this, so that the log has it once.
pub fn announce_release(write_line: impl FnOnce()) {
    static ANNOUNCED: ProcessOnce<()> = ProcessOnce::empty();
    ANNOUNCED.get_or_init(write_line);
}

fn format() -> LogFormat {
    FORMAT.get().copied().unwrap_or(LogFormat::Trace)
}

/// The number at the start of the text is the lowest level that is shown: 1 debug to 5 fatal. Any other text
/// shows all.
fn level(value: &str) -> LevelFilter {
    let digits = value.trim_start();
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    numbered_level(digits.get(..end).and_then(|number| number.parse().ok()).unwrap_or(0))
}

fn numbered_level(number: u64) -> LevelFilter {
    match number {
        1 => LevelFilter::Debug,
        2 => LevelFilter::Info,
        3 => LevelFilter::Warn,
        4 => LevelFilter::Error,
        5 => LevelFilter::Off,
        _ => LevelFilter::Trace,
    }
}

/// A Rust program shares the logger with all its crates. Those for TLS and HTTP would log handshakes and headers.
fn is_of_library(target: &str) -> bool {
    matches!(target.split("::").next(), Some("dqlite" | "dqlite_os" | "mio"))
}

struct Stderr;

impl Log for Stderr {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= log::max_level() && is_of_library(metadata.target())
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            // Log the release only with the first real line, so that a start that is refused immediately
            // prints only the reason.
            if Level::Info <= log::max_level() {
                announce_release(write_release);
            }
            write(record);
        }
    }

    fn flush(&self) {
        output::flush();
    }
}

fn write_release() {
    let mut record = Record::builder();
    record.level(Level::Info).target(module_path!()).file(Some(file!())).line(Some(line!()));
    write(&record.args(format_args!("libdqlite release {RELEASE}")).build());
}

fn write(record: &Record<'_>) {
    let when_full = if record.level() == Level::Error { WhenFull::Keep } else { WhenFull::Drop };
    output::write(current_line(record), when_full);
}

/// The warning that replaces dropped lines. It is written at every log level.
fn loss_line(count: u64) -> String {
    let mut record = Record::builder();
    record.level(Level::Warn).target(module_path!()).file(Some(file!())).line(Some(line!()));
    current_line(&record.args(format_args!("{count} log lines were dropped: stderr was not read")).build())
}

fn current_line(record: &Record<'_>) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let thread = std::thread::current();
    line(format(), now, std::process::id(), thread.name().unwrap_or("-"), record)
}

fn line(format: LogFormat, now: Duration, pid: u32, thread: &str, record: &Record<'_>) -> String {
    let seconds = now.as_secs();
    let (year, month, day) = civil_date(seconds / 86_400);
    let hour = seconds / 3600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    let time = format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}");
    let (level, priority) = match record.level() {
        Level::Error => ("ERROR", 3),
        Level::Warn => ("WARN", 4),
        Level::Info => ("INFO", 6),
        Level::Debug => ("DEBUG", 7),
        Level::Trace => ("TRACE", 7),
    };
    let head = match format {
        LogFormat::Trace => format!(
            "LIBDQLITE[{pid:06}] {time}.{:09} {thread:<15} {level:<7} {:<20} {}:{:<3} ",
            now.subsec_nanos(),
            record.target().rsplit("::").next().unwrap_or_default(),
            record.file().unwrap_or("-"),
            record.line().unwrap_or(0),
        ),
        LogFormat::Plain => format!("{time}.{:03}Z {level:<5} ", now.subsec_millis()),
        LogFormat::Journal => format!("<{priority}>"),
    };
    let mut message = String::new();
    // Writing to a string cannot fail, but a Display of the message may; then the line ends there.
    let _ = write!(message, "{}", record.args());
    // Only the list of events has several lines, and no client chooses any of its text.
    let has_lines = format == LogFormat::Trace && record.target() == "dqlite::base::flight_recorder";
    let mut line = head;
    for (_, found) in message.char_indices().take_while(|(at, it)| at + it.len_utf8() <= MESSAGE_BYTES_MAX) {
        // Clients choose names and addresses, which must neither forge a line nor control a terminal.
        if controls_display(found) && !has_lines {
            line.extend(found.escape_default());
        } else {
            line.push(found);
        }
    }
    line.push('\n');
    line
}

/// The date of a day counted from 1970-01-01, by the algorithm of the proleptic Gregorian calendar. Its years
/// begin in March, so that the leap day is the last of its year.
fn civil_date(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use log::{Level, LevelFilter, Record};

    use super::{LogFormat, civil_date, level, line};

    #[test]
    fn the_value_is_the_lowest_level_shown_and_anything_else_shows_all() {
        for (value, shown) in [
            ("1", LevelFilter::Debug),
            (" 2x", LevelFilter::Info),
            ("3", LevelFilter::Warn),
            ("4", LevelFilter::Error),
            ("5", LevelFilter::Off),
            ("6", LevelFilter::Trace),
            ("0", LevelFilter::Trace),
            ("-1", LevelFilter::Trace),
            ("yes", LevelFilter::Trace),
            ("", LevelFilter::Trace),
        ] {
            assert_eq!(level(value), shown, "for '{value}'");
        }
    }

    #[test]
    fn other_crates_of_the_program_are_not_logged() {
        let targets = [module_path!(), "rustls::client::hs", "ureq::run"];
        assert_eq!(targets.map(super::is_of_library), [true, false, false]);
    }

    #[test]
    fn dates_follow_the_calendar() {
        for (days, date) in [
            (0, (1970, 1, 1)),
            (59, (1970, 3, 1)),
            (11_016, (2000, 2, 29)),
            (19_675, (2023, 11, 14)),
            (47_540, (2100, 2, 28)),
            (47_541, (2100, 3, 1)),
        ] {
            assert_eq!(civil_date(days), date, "{days} days");
        }
    }

    #[test]
    fn a_line_carries_process_time_thread_level_and_place() {
        let now = Duration::new(1_700_000_000, 123_456_789);
        let record = Record::builder()
            .args(format_args!("hello"))
            .level(Level::Debug)
            .target("dqlite::runtime::shell")
            .file(Some("src/a.rs"))
            .line(Some(7))
            .build();
        assert_eq!(
            line(LogFormat::Trace, now, 42, "loop", &record),
            "LIBDQLITE[000042] 2023-11-14T22:13:20.123456789 loop            DEBUG   shell                \
             src/a.rs:7   hello\n"
        );
    }

    #[test]
    fn lines_have_the_level_and_no_control_characters() {
        let now = Duration::new(1_700_000_000, 123_456_789);
        let record = Record::builder().args(format_args!("a\n<0>\u{1b}\u{202e}b")).level(Level::Warn).build();
        let line = |format| line(format, now, 42, "loop", &record);
        assert_eq!(line(LogFormat::Plain), "2023-11-14T22:13:20.123Z WARN  a\\n<0>\\u{1b}\\u{202e}b\n");
        assert!(line(LogFormat::Trace).ends_with(" a\\n<0>\\u{1b}\\u{202e}b\n"));
        assert_eq!(line(LogFormat::Journal), "<4>a\\n<0>\\u{1b}\\u{202e}b\n");
    }

    #[test]
    fn a_long_message_is_cut() {
        let long = "é".repeat(600);
        let cut = line(
            LogFormat::Trace,
            Duration::ZERO,
            1,
            "t",
            &Record::builder().args(format_args!("{long}")).level(Level::Info).build(),
        );
        assert_eq!(cut.matches('é').count(), 511);
    }
}
