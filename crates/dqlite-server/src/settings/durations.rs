//! The stored form of the archive's durations. Release 4 reads only a number, or what jiff parses, and stops on `1.5d`.

use dqlite_formats::settings::{ARCHIVE_INTERVAL, ARCHIVE_KEEP_FOR, Unit};
use jiff::Span;

use super::Options;

/// Rewrites the durations that a start is given. Those that an earlier release has stored stay as they are.
pub fn make_portable(given: &mut Options) {
    for setting in [&ARCHIVE_INTERVAL, &ARCHIVE_KEEP_FOR] {
        if let Some(text) = given.text(setting).and_then(for_release_4) {
            given.set(setting, text);
        }
    }
}

/// The duration in a form that release 4 reads, if it does not read this one.
fn for_release_4(text: &str) -> Option<String> {
    if text.parse::<f64>().is_ok() || text.parse::<Span>().is_ok() {
        return None;
    }
    // jiff's spans end at 19,998 years, which as a retention period is as good as any longer time.
    const SECONDS_MAX: u64 = 631_107_417_600;
    let duration = Unit::Seconds.duration(text).ok()?;
    Some(match (duration.as_secs(), duration.subsec_nanos()) {
        (SECONDS_MAX.., _) => format!("{SECONDS_MAX}s"),
        (seconds, 0) => format!("{seconds}s"),
        (seconds, nanoseconds) => format!("{seconds}.{nanoseconds:09}s"),
    })
}

#[cfg(test)]
mod tests {
    use jiff::{Span, SpanRelativeTo};

    use super::super::{Options, later::uncomment};

    #[test]
    fn the_parser_of_release_4_reads_every_stored_duration() {
        for (given, milliseconds) in [
            ("1.5d", 129_600_000),
            ("0.0001w", 60_480),
            ("7d", 604_800_000),
            ("9999999d", 631_107_417_600_000),
        ] {
            for key in ["archive-interval", "archive-keep-for"] {
                let mut options: Options = toml::from_str(&format!("{key} = '{given}'")).unwrap();
                super::make_portable(&mut options);
                let stored: toml::Table = uncomment(&options.stored_lines().unwrap()).parse().unwrap();
                let span: Span = stored[key].as_str().unwrap().parse().unwrap();
                let found = span.to_duration(SpanRelativeTo::days_are_24_hours()).unwrap();
                assert_eq!(found.as_millis(), milliseconds, "{given}");
            }
        }
    }
}
