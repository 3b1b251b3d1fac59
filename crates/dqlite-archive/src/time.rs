//! Times as people write them. An archive has microseconds since 1970.

use anyhow::{Context, anyhow, bail};
use jiff::civil::{DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Span, Timestamp, ZonedDateTime};

const FORMS: &str =
    "a time such as 2026-01-31T14:02:00Z, \"2026-01-31 14:02\", 14:02 or \"10 minutes ago\" expected";

/// RFC 3339 in the local time zone, with every digit, so that [`parse`] gives the same time again.
#[must_use]
pub fn show(microseconds: u64) -> String {
    let time = i64::try_from(microseconds).ok().and_then(|it| Timestamp::from_microsecond(it).ok());
    let time = time.unwrap_or(Timestamp::MAX);
    format!("{:.6}", time.display_with_offset(TimeZone::system().to_offset(time)))
}

/// Parses a time. Without an offset or `UTC` it is in the time zone of `now`, and without a date it is today's.
pub fn parse(text: &str, now: &ZonedDateTime) -> anyhow::Result<u64> {
    let text = &text.trim().to_lowercase().replace(" +", "+").replace(" -", "-");
    let time = match text.parse::<Timestamp>() {
        Ok(time) => time,
        Err(_) if text.ends_with(" ago") => {
            now.checked_add(text.parse::<Span>().ok().context(FORMS)?)?.timestamp()
        }
        Err(_) => match text.strip_suffix(" utc") {
            Some(text) => local(text, &now.with_time_zone(TimeZone::UTC))?,
            None => local(text, now)?,
        },
    };
    time.as_microsecond().try_into().map_err(|_| anyhow!("a time from 1970 on expected"))
}

fn local(text: &str, now: &ZonedDateTime) -> anyhow::Result<Timestamp> {
    // jiff would take any number for a time or a date, and would ignore the name of a zone.
    let time_on = |date: jiff::civil::Date, time: &str| {
        let time = if time.find(':') == Some(1) { format!("0{time}") } else { time.to_owned() };
        let is_time = time.contains(':') && time.chars().all(|it| it.is_ascii_digit() || ":.".contains(it));
        time.parse::<Time>().ok().filter(|_| is_time).map(|time| date.to_datetime(time))
    };
    let civil: Option<DateTime> = match text.split_once(' ').or(text.split_once('t')) {
        None => time_on(now.date(), text),
        Some(("today", time)) => time_on(now.date(), time),
        Some(("yesterday", time)) => time_on(now.date().yesterday()?, time),
        Some((date, time)) => date.parse().ok().and_then(|date| time_on(date, time)),
    };
    let civil = civil.context(FORMS)?;
    match now.time_zone().to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(offset.to_timestamp(civil)?),
        AmbiguousOffset::Gap { before, after } | AmbiguousOffset::Fold { before, after } => {
            let choice = |offset: jiff::tz::Offset| {
                offset.to_timestamp(civil).map(|it| it.display_with_offset(offset))
            };
            bail!("the clocks were changed at that time: give {} or {}", choice(before)?, choice(after)?)
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    use super::{parse, show};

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
            ("1 day 2h ago", "2026-01-30T10:00:00Z"),
        ] {
            assert_eq!(utc(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_time_that_is_not_certain_is_refused() {
        for text in [
            "",
            "1402",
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
