//! Validates the dates in a CSV file with a local SQLite, whose date functions return NULL for an invalid one. A value
//! that only looks like a date, such as a time in milliseconds, is imported unchanged with a warning.

mod spelling;

use std::collections::HashSet;

use anyhow::{Context, ensure};
use rusqlite::{Connection, Statement};

use super::column::{CORRECT_IT, excerpt, is_number};
use super::notation::{Evidence, Notation};
pub use spelling::{clue, has_order};

const EXPECTED: &str = "expected a date like 2024-12-31 or 2024-12-31 23:59";

const DAY_BYTES: usize = "2024-12-31".len();

/// The comparison finds days such as 30 February, which SQLite moves to the next month.
const IS_DAY: &str = "SELECT date(julianday(?1)) IS ?1";

const IS_TEXT_DATE: &str = "SELECT julianday(?1) NOT NULL";

/// So many valid days are remembered, which is over a century.
const DAYS_MAX: usize = 50_000;

/// Seven digits are a Julian day, and all other numbers a Unix time.
const IS_NUMERIC_DATE: &str =
    "SELECT iif(?1 >= 1e6 AND ?1 < 1e7, datetime(?1), datetime(?1, 'unixepoch')) NOT NULL";

pub struct Dates<'a> {
    day: Statement<'a>,
    valid_days: HashSet<String>,
    text: Statement<'a>,
    number: Statement<'a>,
    /// The order of day and month, if the user has named it.
    order: Option<Notation>,
    /// The line of the row that is being checked.
    line: u64,
    invalid_count: u64,
    first_invalid: Option<(u64, String)>,
}

impl<'a> Dates<'a> {
    pub fn new(sqlite: &'a Connection, order: Option<Notation>) -> rusqlite::Result<Self> {
        Ok(Self {
            day: sqlite.prepare(IS_DAY)?,
            valid_days: HashSet::new(),
            text: sqlite.prepare(IS_TEXT_DATE)?,
            number: sqlite.prepare(IS_NUMERIC_DATE)?,
            order,
            line: 0,
            invalid_count: 0,
            first_invalid: None,
        })
    }

    pub fn begin_row(&mut self, line: u64) {
        self.line = line;
    }

    /// The value to store for the field.
    pub fn check(&mut self, field: &str, column: &mut Evidence) -> anyhow::Result<String> {
        if let Some(date) = self.valid(field)? {
            return Ok(date);
        }
        if !looks_like_date(field) {
            ensure!(
                !spelling::has_short_year(field),
                "expected a year of four digits, found one of two: add the century"
            );
            let expected = || format!("{EXPECTED}: {CORRECT_IT}");
            let iso = spelling::to_iso(field, self.order, column)?.with_context(expected)?;
            return self.valid(&iso)?.with_context(expected);
        }
        self.invalid_count += 1;
        self.first_invalid.get_or_insert_with(|| (self.line, excerpt(field.as_bytes())));
        Ok(field.to_owned())
    }

    pub fn warning(&self) -> Option<String> {
        let (line, text) = self.first_invalid.as_ref()?;
        Some(format!(
            "line {line}: {text} is imported unchanged, but is not a valid date for SQLite's date functions; \
             {} such value(s) in all",
            self.invalid_count
        ))
    }

    /// The field as SQLite reads dates, if it is a valid one.
    fn valid(&mut self, field: &str) -> rusqlite::Result<Option<String>> {
        if let Ok(number) = field.parse::<f64>() {
            let is_valid = number.is_finite()
                && !is_ambiguous(field.trim_start_matches('+'))
                && self.number.query_row([number], |row| row.get::<_, bool>(0))?;
            return Ok(is_valid.then(|| field.to_owned()));
        }
        let Some(text) = with_known_zone(field) else { return Ok(None) };
        let Some((day, time)) = text.split_at_checked(DAY_BYTES) else { return Ok(None) };
        let is_valid =
            self.is_day(day)? && (time.is_empty() || self.text.query_row([&text], |row| row.get(0))?);
        Ok(is_valid.then_some(text))
    }

    fn is_day(&mut self, day: &str) -> rusqlite::Result<bool> {
        if self.valid_days.contains(day) {
            return Ok(true);
        }
        let is_valid = self.day.query_row([day], |row| row.get(0))?;
        if is_valid && self.valid_days.len() < DAYS_MAX {
            self.valid_days.insert(day.to_owned());
        }
        Ok(is_valid)
    }
}

/// Whether the field has the form of an ISO date or of a timestamp. Release 3 imported exactly these.
fn looks_like_date(field: &str) -> bool {
    let shape = field.replace(|found: char| found.is_ascii_digit(), "0");
    let is_iso = shape.strip_prefix("0000-00-00").is_some_and(|time| {
        let has_half_day = ["AM", "PM", "am", "pm"].iter().any(|half| time.ends_with(half));
        time.is_empty() || (time.starts_with(" 00:00") || time.starts_with("T00:00")) && !has_half_day
    });
    is_iso || is_number(field.as_bytes()) && !is_ambiguous(field)
}

/// Whether the number may be a date in another format: spreadsheets count days with five digits, and eight may be
/// YYYYMMDD.
fn is_ambiguous(number: &str) -> bool {
    matches!(number.trim_start_matches('-').split('.').next().map_or(0, str::len), 2..=6 | 8)
}

/// The text with `+01:00` for the time zones `+01` and `+0100`, and `Z` for `UTC`. `None` if it is too short for a date.
fn with_known_zone(text: &str) -> Option<String> {
    let (day, time) = text.split_at_checked(DAY_BYTES)?;
    if let Some(time) = time.strip_suffix("UTC").or(time.strip_suffix("GMT")) {
        return Some(format!("{day}{}Z", time.trim_end()));
    }
    let offset = time.rsplit_once(['+', '-']).map_or("", |(_, offset)| offset);
    Some(match (offset.len(), text.split_at_checked(text.len() - 2)) {
        (2, _) => format!("{text}:00"),
        (4, Some((hours, minutes))) => format!("{hours}:{minutes}"),
        _ => text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::{Connection, Dates, Evidence};

    #[test]
    fn only_what_sqlite_reads_as_that_date_is_accepted_without_a_warning() {
        let sqlite = Connection::open_in_memory().unwrap();
        let mut dates = Dates::new(&sqlite, None).unwrap();
        let kept = "2024-02-29|2024-12-31T23:59|2024-12-31 23:59:59.123456789-05:30|2024-12-31 00:00Z|0|1735689599.5|2460676.5";
        for field in kept.split('|') {
            assert_eq!(dates.check(field, &mut Evidence::default()).unwrap(), field);
        }
        for (zone, expected) in [("+01", "+01:00"), (" -0530", " -05:30"), (" UTC", "Z")] {
            assert_eq!(
                dates.check(&format!("2024-12-31 23:59{zone}"), &mut Evidence::default()).unwrap(),
                format!("2024-12-31 23:59{expected}")
            );
        }
        for field in "2024-12-31 13:59 PM|03/04/2026|4 Mar 26|30 Feb 2026|Mon 4 Mar 2026|Mar 2026|2026/13/04|\
                      4 Mar 2026 9:00 CET|2026-03-04-05:00|now|23:59:59.000|45321|20241231|inf|NaN"
            .split('|')
        {
            assert!(dates.check(field, &mut Evidence::default()).is_err(), "{field}");
        }
        assert_eq!(dates.warning(), None);
    }

    #[test]
    fn what_release_3_imported_is_kept_unchanged_with_a_warning() {
        let sqlite = Connection::open_in_memory().unwrap();
        let fields = "2024-13-01|2024-31-12|2023-02-29|0000-00-00|0000-00-00 00:00:00|2024-12-31 25:00|2024-12-31 23:60|\
                      2024-12-31 23:59 CET|2024-12-31 23:59:59 +0000 UTC|2024-12-31 23:59:59,5|2024-12-31 23:59+ä|\
                      2024-12-31T23:59+01:00[Europe/Paris]|9999-12-31 23:59-05:00|9999999|1735689599000|\
                      1735689599000000000|-1735689599000|1.7e12|+123456";
        for field in fields.split('|') {
            let mut dates = Dates::new(&sqlite, None).unwrap();
            assert_eq!(dates.check(field, &mut Evidence::default()).unwrap(), field);
            assert!(dates.warning().unwrap().contains(field));
        }
    }

    #[test]
    fn a_date_with_one_reading_equals_its_clean_form() {
        let sqlite = Connection::open_in_memory().unwrap();
        let mut dates = Dates::new(&sqlite, None).unwrap();
        for (clean, typed) in [
            ("2026-03-04", "2026/03/04|2026.3.4|2026-3-4|2026年3月4日|4 Mar 2026|04-MAR-2026"),
            ("2026-08-01", "August 1st, 2026|Saturday, 1 August 2026|2026-Aug-01"),
            ("2026-09-30", "30/09/2026|9/30/2026|30.9.2026|Sept. 30, 2026"),
            ("2026-05-05", "5/5/2026|5 May 2026"),
            ("2026-03-04 00:05", "2026-03-04 12:05 AM|2026-03-04 0:05|2026/03/04T00:05"),
            ("2026-03-04 21:05:07Z", "Wed, 04 Mar 2026 21:05:07 GMT|Mar 4, 2026 at 9:05:07\u{202f}pm UTC"),
        ] {
            for field in typed.split('|') {
                assert_eq!(dates.check(field, &mut Evidence::default()).expect(field), clean, "{field}");
            }
        }
    }
}
