//! Dates of a CSV file. A local SQLite decides what is one: for any other text its date functions return NULL.

use anyhow::{Context, ensure};
use rusqlite::{Connection, Statement};

const EXPECTED: &str = "a date like 2024-12-31 or 2024-12-31 23:59 expected: see --null and --as-is";

/// The second condition finds days such as 30 February, which SQLite moves to the next month.
const IS_TEXT_DATE: &str =
    "SELECT datetime(?1) NOT NULL AND date(julianday(substr(?1, 1, 10))) IS substr(?1, 1, 10)";

/// Seven digits are a Julian day, and all other numbers a Unix time.
const IS_NUMERIC_DATE: &str =
    "SELECT iif(?1 >= 1e6 AND ?1 < 1e7, datetime(?1), datetime(?1, 'unixepoch')) NOT NULL";

pub struct Dates<'a> {
    text: Statement<'a>,
    number: Statement<'a>,
}

impl<'a> Dates<'a> {
    pub fn new(sqlite: &'a Connection) -> rusqlite::Result<Self> {
        Ok(Self { text: sqlite.prepare(IS_TEXT_DATE)?, number: sqlite.prepare(IS_NUMERIC_DATE)? })
    }

    /// The field as SQLite reads dates.
    pub fn check(&mut self, field: &str) -> anyhow::Result<String> {
        if let Ok(number) = field.parse::<f64>() {
            // Spreadsheets count days with five digits, and eight may be a date without dashes.
            let digits = field.trim_start_matches(['-', '+']).split('.').next().map_or(0, str::len);
            ensure!(number.is_finite() && !matches!(digits, 2..=6 | 8), EXPECTED);
            ensure!(self.number.query_row([number], |row| row.get::<_, bool>(0))?, EXPECTED);
            return Ok(field.to_owned());
        }
        let text = with_known_zone(field).context(EXPECTED)?;
        ensure!(self.text.query_row([&text], |row| row.get::<_, bool>(0))?, EXPECTED);
        Ok(text)
    }
}

/// The text with `+01:00` for the time zones `+01` and `+0100`, and `Z` for `UTC`. `None` if it is too short for a date.
fn with_known_zone(text: &str) -> Option<String> {
    let (day, time) = text.split_at_checked("2024-12-31".len())?;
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
    use super::{Connection, Dates};

    #[test]
    fn only_what_sqlite_reads_as_that_date_is_accepted() {
        let sqlite = Connection::open_in_memory().unwrap();
        let mut dates = Dates::new(&sqlite).unwrap();
        let kept = "2024-02-29|2024-12-31T23:59|2024-12-31 23:59:59.123456789-05:30|2024-12-31 00:00Z|0|1735689599.5|2460676.5";
        for field in kept.split('|') {
            assert_eq!(dates.check(field).unwrap(), field);
        }
        for (zone, expected) in [("+01", "+01:00"), (" -0530", " -05:30"), (" UTC", "Z")] {
            assert_eq!(
                dates.check(&format!("2024-12-31 23:59{zone}")).unwrap(),
                format!("2024-12-31 23:59{expected}")
            );
        }
        let refused = "2024-13-01|2024-31-12|2023-02-29|0000-00-00|2024-12-31 25:00|2024-12-31 23:60|2024-12-31 11:59 PM|\
                       2024-12-31 23:59 CET|2024-12-31 23:59:59,5|2024-12-31 23:59+ä|9999-12-31 23:59-05:00|now|23:59:59.000|\
                       45321|20241231|9999999|1735689599000|inf|NaN";
        for field in refused.split('|') {
            assert!(dates.check(field).is_err(), "{field}");
        }
    }
}
