//! Parses a date and a time of day as `date`, journalctl and Go print them. Each word is recognised by its form, so
//! they may come in any order. Ambiguous input is rejected.

use anyhow::{Context, bail, ensure};
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use super::FORMS;

const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

#[derive(Default)]
pub struct Fields {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    weekday: Option<i8>,
    is_yesterday: Option<bool>,
    time: Option<Time>,
    is_afternoon: Option<bool>,
    offset: Option<Offset>,
    /// An abbreviation or the name of a time zone.
    zone: Option<String>,
}

impl Fields {
    /// `text` is in lower case.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = Self::default();
        text.split_whitespace().try_for_each(|word| fields.add(word.trim_end_matches(',')))?;
        Some(fields)
    }

    pub fn resolve(&self, now: &ZonedDateTime) -> anyhow::Result<Timestamp> {
        let (zone, abbreviation) = match (self.offset, self.zone.as_deref()) {
            (None | Some(Offset::UTC), Some("utc" | "gmt" | "z")) => (TimeZone::UTC, None),
            // UTC+2 is ambiguous: people mean east of Greenwich, but in the TZ variable it is west.
            (Some(_), Some("utc" | "gmt" | "z")) => bail!("expected UTC or an offset, found both"),
            (Some(offset), _) => (TimeZone::fixed(offset), None),
            (None, Some(name)) if name.contains('/') => (
                TimeZone::get(name).ok().with_context(|| format!("expected a time zone, found {name}"))?,
                None,
            ),
            (None, abbreviation) => (now.time_zone().clone(), abbreviation),
        };
        let date = self.date(now.with_time_zone(zone.clone()).date()).context(FORMS)?;
        ensure!(
            self.weekday.is_none_or(|day| day == date.weekday().to_monday_one_offset()),
            "expected the weekday of {date}, which is {}",
            date.strftime("%A")
        );
        in_zone(date.to_datetime(self.time_of_day().context(FORMS)?), &zone, abbreviation)
    }

    fn add(&mut self, word: &str) -> Option<()> {
        let number_in = |names: &str| {
            (1..)
                .zip(names.split(' '))
                .find(|(_, name)| word.len() >= 3 && name.starts_with(word))
                .map(|it| it.0)
        };
        match word {
            "" => Some(()),
            "today" | "yesterday" => set(&mut self.is_yesterday, word == "yesterday"),
            "am" | "pm" => set(&mut self.is_afternoon, word == "pm"),
            // Go's monotonic clock.
            _ if word.starts_with("m=") => Some(()),
            _ if word.starts_with(['+', '-']) => {
                // Go repeats the offset of a zone without an abbreviation.
                let offset = parse_offset(word)?;
                (*self.offset.get_or_insert(offset) == offset).then_some(())
            }
            _ if word.starts_with(|it: char| it.is_ascii_digit()) => self.add_digits(word),
            _ => match (number_in(MONTHS), number_in(WEEKDAYS)) {
                (Some(month), _) => set(&mut self.month, month),
                (_, Some(weekday)) => set(&mut self.weekday, weekday),
                _ if word.contains('/') || word.chars().all(|it| it.is_ascii_alphabetic()) => {
                    self.time.and(set(&mut self.zone, word.to_owned()))
                }
                _ => None,
            },
        }
    }

    fn add_digits(&mut self, word: &str) -> Option<()> {
        let digits = word.bytes().take_while(u8::is_ascii_digit).count();
        match (digits, word.as_bytes().get(digits)) {
            (1 | 2, None) => set(&mut self.day, word.parse().ok()?),
            (4, None) => set(&mut self.year, word.parse().ok()?),
            (1 | 2, Some(b':')) => {
                let end = word.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it));
                let (time, rest) = word.split_at_checked(end.unwrap_or(word.len()))?;
                set(&mut self.time, format!("{}{time}", "0".repeat(2 - digits)).parse().ok()?)?;
                self.add(rest)
            }
            _ => {
                let (date, rest) = word.split_once('t').unwrap_or((word, ""));
                let date: Date = date.replace('/', "-").parse().ok()?;
                set(&mut self.year, date.year())?;
                set(&mut self.month, date.month())?;
                set(&mut self.day, date.day())?;
                self.add(rest)
            }
        }
    }

    fn date(&self, today: Date) -> Option<Date> {
        match (self.year, self.month, self.day, self.is_yesterday) {
            (Some(year), Some(month), Some(day), None) => Date::new(year, month, day).ok(),
            // journalctl prints no year. Tomorrow may have begun where the line was printed.
            (None, Some(month), Some(day), None) => {
                let last = today.tomorrow().ok()?;
                Date::new(last.year() - i16::from((month, day) > (last.month(), last.day())), month, day).ok()
            }
            // An offset requires a date, so that 14:02-14:05 is not read as a time with an offset.
            _ if self.offset.is_some() => None,
            (None, None, None, Some(true)) => today.yesterday().ok(),
            (None, None, None, _) => Some(today),
            _ => None,
        }
    }

    fn time_of_day(&self) -> Option<Time> {
        let Some(is_afternoon) = self.is_afternoon else { return self.time };
        let time = self.time.filter(|time| (1..=12).contains(&time.hour()))?;
        time.with().hour(time.hour() % 12 + 12 * i8::from(is_afternoon)).build().ok()
    }
}

/// `None` if the field has a value already.
fn set<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

fn parse_offset(word: &str) -> Option<Offset> {
    let epoch: Timestamp = format!("1970-01-01T00:00{word}").parse().ok()?;
    Offset::from_seconds((-epoch.as_second()).try_into().ok()?).ok()
}

/// An abbreviation must be that of the zone at that time, since CST or IST differ from country to country.
fn in_zone(civil: DateTime, zone: &TimeZone, abbreviation: Option<&str>) -> anyhow::Result<Timestamp> {
    let (before, after) = match zone.to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } => (offset, offset),
        AmbiguousOffset::Gap { before, after } | AmbiguousOffset::Fold { before, after } => (before, after),
    };
    let first = before.to_timestamp(civil)?;
    let second = after.to_timestamp(civil)?;
    let fits = |time| {
        abbreviation.is_none_or(|it| zone.to_offset_info(time).abbreviation().eq_ignore_ascii_case(it))
    };
    match (fits(first), fits(second)) {
        (false, false) => bail!(
            "expected UTC, an offset such as +01:00, or this machine's time zone ({}), found {}",
            zone.to_offset_info(first).abbreviation(),
            abbreviation.unwrap_or_default().to_uppercase()
        ),
        _ if first == second => Ok(first),
        (true, false) if first < second => Ok(first),
        (false, true) if first < second => Ok(second),
        _ => bail!(
            "the clocks were changed at that time: give {} or {}",
            first.display_with_offset(before),
            second.display_with_offset(after)
        ),
    }
}
