//! Continuous backup: what the commands and the server share.

mod location;
pub mod optional;
mod state;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use dqlite_archive::{Encrypt, Notice};
use dqlite_formats::settings::Unit;
use jiff::{Span, SpanRelativeTo};

pub use self::location::Location;
pub use self::state::ArchiveState;
use crate::messages::log;

pub const INTERVAL: &str = "1s";
pub const KEEP_FOR: &str = "7d";
pub const CACHE_MIB: u64 = 256;

/// Keeps the archiver's arithmetic on times from overflowing.
const KEEP_FOR_MAX: Duration = Duration::from_secs(100_000 * 366 * 86_400);

pub fn write_log(notice: Notice) {
    match notice {
        Notice::Info(text) => log::info(text),
        Notice::Warning(text) => log::warn(text),
    }
}

pub fn parse_recipients(list: Option<&str>) -> anyhow::Result<Option<Arc<dyn Encrypt>>> {
    list.map(optional::parse_recipients).transpose()
}

/// Parses the archive's interval. A number without a unit means seconds.
pub fn parse_interval(text: &str) -> anyhow::Result<Duration> {
    let duration =
        text.parse().ok().and_then(|it| Duration::try_from_secs_f64(it).ok()).or(parse_duration(text));
    let limits = Duration::from_millis(10)..=Duration::from_secs(3600);
    duration.filter(|it| limits.contains(it)).context("expected a duration from 10ms to 1h")
}

/// Parses the retention period. A number without a unit is refused: in the wrong unit it would delete backups.
pub fn parse_keep_for(text: &str) -> anyhow::Result<Duration> {
    let duration = parse_duration(text).filter(|it| it.as_secs() > 0);
    ensure!(duration.is_none_or(|it| it <= KEEP_FOR_MAX), "expected a duration of at most 100,000 years");
    duration.context("expected a duration of at least 1s, with a unit up to weeks: 12h, 30d")
}

/// A duration with a unit, as for all other options, or one of jiff's further forms, such as `P7D` and `01:30:00`.
fn parse_duration(text: &str) -> Option<Duration> {
    if text.contains(char::is_alphabetic)
        && let Ok(duration) = Unit::Seconds.duration(text)
    {
        return Some(duration);
    }
    let span: Span = text.parse().ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{parse_interval, parse_keep_for};

    #[test]
    fn durations_have_units_and_limits() {
        let intervals = ["2", "0.5", "250ms", "1 minute", "0", "2h", "-1s", "nan"];
        let found = intervals.map(|text| parse_interval(text).map_or(0, |it| it.as_millis()));
        assert_eq!(found, [2000, 500, 250, 60_000, 0, 0, 0, 0]);
        let found = ["7d", "2 weeks", "90m", "7", "1 month", "0s", "1d ago"].map(parse_keep_for);
        assert_eq!(found.map(|it| it.map_or(0, |it| it.as_secs())), [604_800, 1_209_600, 5400, 0, 0, 0, 0]);
    }

    #[test]
    fn durations_may_have_fractions_or_be_in_iso_8601() {
        for text in ["1.5d", " 1d 12h ", "P1DT12H", "36:00:00", "1 day, 12 hours"] {
            assert_eq!(parse_keep_for(text).unwrap().as_secs(), 129_600, "{text}");
        }
        for text in ["1.5", " +7 ", "1M", "18446744073709551615s"] {
            parse_keep_for(text).unwrap_err();
        }
    }
}
