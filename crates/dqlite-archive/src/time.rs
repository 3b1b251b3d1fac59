//! Times as people write them. An archive stores microseconds since 1970.

mod fields;

use std::time::Duration;

use anyhow::{Context, anyhow};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, Timestamp, ZonedDateTime};

use self::fields::Fields;

const FORMS: &str =
    "expected a time such as 2026-01-31T14:02:00Z, \"2026-01-31 14:02\", 14:02 or \"10 minutes ago\"";

/// RFC 3339 in the local time zone, with every digit, so that [`parse`] returns the same time again.
pub fn show(microseconds: u64) -> String {
    let time = i64::try_from(microseconds).ok().and_then(|it| Timestamp::from_microsecond(it).ok());
    let time = time.unwrap_or(Timestamp::MAX);
    format!("{:.6}", time.display_with_offset(TimeZone::system().to_offset(time)))
}

/// Whole seconds in words, such as "1 day 12 hours": `6m` could be read as six months.
pub fn spell(duration: Duration) -> String {
    let mut left = duration.as_secs();
    let mut parts = Vec::new();
    for (unit, seconds) in [("day", 86_400), ("hour", 3600), ("minute", 60), ("second", 1)] {
        let count = left / seconds;
        left %= seconds;
        if count > 0 || (seconds == 1 && parts.is_empty()) {
            parts.push(format!("{count} {unit}{}", if count == 1 { "" } else { "s" }));
        }
    }
    parts.join(" ")
}

/// Parses a time. Without an offset or a zone it is in the time zone of `now`, and without a date it is today's.
pub fn parse(text: &str, now: &ZonedDateTime) -> anyhow::Result<u64> {
    let text = &text.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
    let time = if text == "now" {
        now.timestamp()
    } else if let Some(seconds) = text.strip_prefix('@') {
        unix(seconds).context("expected @ and the seconds since 1970")?
    } else if text.ends_with(" ago") {
        let one = text.strip_prefix("an ").or(text.strip_prefix("a ")).map(|rest| format!("1 {rest}"));
        now.checked_add(one.as_ref().unwrap_or(text).parse::<Span>().ok().context(FORMS)?)?.timestamp()
    } else if let Some(time) = iso_8601(text) {
        time
    } else {
        Fields::parse(text).context(FORMS)?.resolve(now)?
    };
    time.as_microsecond().try_into().map_err(|_| anyhow!("expected a time from 1970 on"))
}

fn unix(seconds: &str) -> Option<Timestamp> {
    let is_number = seconds.chars().all(|it| it.is_ascii_digit() || it == '.');
    if !is_number {
        return None;
    }
    let since = format!("{seconds}s").parse::<SignedDuration>().ok()?;
    Timestamp::UNIX_EPOCH.checked_add(since).ok()
}

fn iso_8601(text: &str) -> Option<Timestamp> {
    // The standard reads `14-02` as two o'clock, two hours west of Greenwich.
    let is_mistyped = matches!(text.as_bytes(), [.., b' ' | b't', _, _, b'-', _, _]);
    if is_mistyped {
        return None;
    }
    text.replace(" +", "+").replace(" -", "-").parse().ok()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    use super::{Duration, parse, show, spell};

    fn utc(text: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-01-31T12:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        let time = parse(text, &now).map_err(|error| error.to_string())?;
        assert_eq!(parse(&show(time), &now).unwrap(), time);
        Ok(Timestamp::from_microsecond(time.try_into().unwrap()).unwrap().to_string())
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (text, expected) in [
            ("2026-01-30T14:02:07.123456+02:00", "2026-01-30T12:02:07.123456Z"),
            ("2026-01-30 14:02:07Z", "2026-01-30T14:02:07Z"),
            ("2026-01-30 14:02", "2026-01-30T13:02:00Z"),
            ("2026-07-30T14:02:07.5", "2026-07-30T12:02:07.5Z"),
            ("2026-01-30 14:02 UTC", "2026-01-30T14:02:00Z"),
            ("2026-01-30 14:02 -05:00", "2026-01-30T19:02:00Z"),
            ("Today 9:30", "2026-01-31T08:30:00Z"),
            (" 9:30 ", "2026-01-31T08:30:00Z"),
            ("yesterday 23:59:59", "2026-01-30T22:59:59Z"),
            ("10 minutes ago", "2026-01-31T11:50:00Z"),
            ("Now", "2026-01-31T12:00:00Z"),
            ("@86400.25", "1970-01-02T00:00:00.25Z"),
            ("an hour ago", "2026-01-31T11:00:00Z"),
            ("a day ago", "2026-01-30T12:00:00Z"),
            ("Fri Jan  2 14:02:07 UTC 2026", "2026-01-02T14:02:07Z"),
            ("Fri Jan 30 02:02:07 PM CET 2026", "2026-01-30T13:02:07Z"),
            ("Fri 30 Jan 2026 12:02:07 AM -03", "2026-01-30T03:02:07Z"),
            ("Fri, 30 Jan 2026 14:02:07 +0530", "2026-01-30T08:32:07Z"),
            ("2026-01-30T14:02:07,5+01:00", "2026-01-30T13:02:07.5Z"),
            ("Jan 30 14:02:07.25", "2026-01-30T13:02:07.25Z"),
            ("Dec 31 14:02:07", "2025-12-31T13:02:07Z"),
            ("Sun 2025-10-26 02:30:00 CEST", "2025-10-26T00:30:00Z"),
            ("Sun 2025-10-26 02:30:00 CET", "2025-10-26T01:30:00Z"),
            ("2026-01-30 14:02:07.123456789 -0800 PST m=+0.01", "2026-01-30T22:02:07.123456Z"),
            ("2026-01-30 14:02:07 +0000 UTC", "2026-01-30T14:02:07Z"),
            ("2026-01-30 14:02:07 -0300 -03", "2026-01-30T17:02:07Z"),
            ("2026/01/30 14:02:07", "2026-01-30T13:02:07Z"),
            ("2026-01-30 14:02:07-02", "2026-01-30T16:02:07Z"),
            ("20260130T140207Z", "2026-01-30T14:02:07Z"),
            ("20260130 14:02", "2026-01-30T13:02:00Z"),
            ("9:30\u{202f}am", "2026-01-31T08:30:00Z"),
            ("1 day 2h ago", "2026-01-30T10:00:00Z"),
        ] {
            assert_eq!(utc(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn durations_are_spelled_out() {
        let found = [0, 360, 129_601].map(|seconds| spell(Duration::from_secs(seconds)));
        assert_eq!(found, ["0 seconds", "6 minutes", "1 day 12 hours 1 second"]);
    }

    #[test]
    fn a_time_that_is_not_certain_is_refused() {
        for text in [
            "",
            "1402",
            "14-02",
            "2026-01-30 14-02",
            "2026-01-30T14-02",
            "2026-01-30 14-02-07",
            "14:02-14:05",
            "2026-01-30 14:02 UTC+2",
            "2026-07-30 14:02 CET",
            "Mon Jan 30 14:02:07 2026",
            "30 Jan 26 14:02",
            "14:02 pm",
            "@1769860800000",
            "@1h 2",
            "2026-01-30",
            "10 minutes",
            "soon ago",
            "14:02 PST",
            "01/02/2026 14:02",
            "1969-01-01 0:00",
        ] {
            assert!(utc(text).unwrap_err().contains("expected"), "{text}");
        }
        let twice = utc("2025-10-26 02:30").unwrap_err();
        assert!(twice.ends_with("2025-10-26T02:30:00+02:00 or 2025-10-26T02:30:00+01:00"), "{twice}");
        assert!(utc("2025-03-30 02:30").unwrap_err().contains("clocks were changed"));
    }
}
