//! Converts a CSV field into a value for its column. SQLite would store `1,5` or `31/12/2024` as text even in a numeric
//! or date column, which breaks sums and comparisons, so such fields are rejected.

use anyhow::{Context, bail, ensure};
use dqlite_wire::Value;

use super::Options;
use super::csv::Field;
use super::date::Dates;
use crate::commands::sql::literal::{self, sql};

/// The kind of values that a column's declared type implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Any,
    Blob,
    Integer,
    Number,
    Date,
    Boolean,
}

impl Kind {
    fn of(declared: &[u8]) -> Self {
        let declared = String::from_utf8_lossy(declared).to_ascii_uppercase();
        let kind = |word| match word {
            "INT" | "INTEGER" | "TINYINT" | "SMALLINT" | "MEDIUMINT" | "BIGINT" => Some(Self::Integer),
            "REAL" | "FLOAT" | "DOUBLE" | "NUMERIC" | "NUMBER" | "DECIMAL" => Some(Self::Number),
            "DATE" | "DATETIME" | "TIMESTAMP" => Some(Self::Date),
            "BOOL" | "BOOLEAN" => Some(Self::Boolean),
            "BLOB" => Some(Self::Blob),
            _ => None,
        };
        declared.split(|found: char| !found.is_ascii_alphabetic()).find_map(kind).unwrap_or(Self::Any)
    }
}

#[derive(Clone, Debug)]
pub struct Column {
    name: Vec<u8>,
    kind: Kind,
    is_required: bool,
}

impl Column {
    /// From a row of `PRAGMA table_info`.
    pub fn of(row: &[Value]) -> anyhow::Result<Self> {
        let [_, Value::Text(name), Value::Text(declared), Value::Integer(not_null), ..] = row else {
            bail!("a column expected, found {row:?}");
        };
        Ok(Self { name: name.clone(), kind: Kind::of(declared), is_required: *not_null != 0 })
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it can hold both NULL and an empty text.
    pub fn has_two_empty_values(&self) -> bool {
        matches!(self.kind, Kind::Any | Kind::Blob) && !self.is_required
    }

    /// The field as SQL. `separator` is that of its file.
    pub fn literal(
        &self,
        field: &Field,
        options: &Options,
        separator: Option<u8>,
        dates: &mut Dates<'_>,
    ) -> anyhow::Result<Vec<u8>> {
        let is_text = matches!(self.kind, Kind::Any | Kind::Blob);
        let text = if is_text { &field.text } else { field.text.trim_ascii() };
        let is_null = options.null.as_ref().is_some_and(|null| null.as_bytes() == text);
        if is_null || text.is_empty() && !(is_text && (field.is_quoted || self.is_required)) {
            return Ok(sql!("NULL"));
        }
        let value = String::from_utf8_lossy(text);
        let checked = match self.kind {
            _ if options.as_is => return Ok(literal::text(&field.text)),
            Kind::Blob if literal::is_blob(text) => return Ok(text.to_vec()),
            Kind::Any | Kind::Blob => return Ok(literal::text(text)),
            Kind::Integer | Kind::Number => number(&value, self.kind, options.decimal, separator),
            Kind::Date => dates.check(&value).map(|date| literal::text(date.as_bytes())),
            Kind::Boolean => boolean(&value),
        };
        checked.with_context(|| format!("column {}, value {}", excerpt(&self.name), excerpt(text)))
    }
}

/// The beginning of a text, for a message.
pub fn excerpt(text: &[u8]) -> String {
    const CHARS_MAX: usize = 60;
    let text = String::from_utf8_lossy(text);
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("\"{}...\"", text.get(..end).unwrap_or_default()),
        None => format!("\"{text}\""),
    }
}

/// Whether the field is a number as programs write them.
pub fn is_number(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    text.iter().any(u8::is_ascii_digit) && str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok())
}

fn number(text: &str, kind: Kind, decimal: Option<char>, separator: Option<u8>) -> anyhow::Result<Vec<u8>> {
    if kind == Kind::Number && matches!(text, "inf" | "Inf" | "-inf" | "-Inf") {
        return Ok(sql!(if text.starts_with('-') { "-9e999" } else { "9e999" }));
    }
    let plain =
        if decimal == Some(',') && !text.contains('.') { text.replace(',', ".") } else { text.to_owned() };
    ensure!(
        is_number(plain.as_bytes()) && !(decimal == Some(',') && text.contains('.')),
        "a number without units or thousands separators expected: see --decimal, --null and --as-is"
    );
    let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
    let digits = whole.trim_start_matches(['+', '-']);
    let may_be_thousands = (1..=3).contains(&digits.len())
        && !digits.starts_with('0')
        && fraction.len() == 3
        && fraction.bytes().all(|byte| byte.is_ascii_digit());
    // Locales that separate fields with semicolons use the comma as the decimal mark.
    ensure!(
        !(may_be_thousands && decimal.is_none() && (separator == Some(b';') || kind == Kind::Integer)),
        "the point may separate thousands: remove those, or confirm it with --decimal ."
    );
    if kind == Kind::Number {
        ensure!(plain.parse().is_ok_and(f64::is_finite), "a number below 1.8e308 expected");
        return Ok(plain.into());
    }
    // Reject exponents: spreadsheets write long integers that way, and drop digits when they do.
    match whole.parse::<i64>() {
        Ok(integer) if fraction.bytes().all(|byte| byte == b'0') => Ok(integer.to_string().into()),
        _ => bail!("an integer of at most 64 bits expected, with all its digits: see --as-is"),
    }
}

fn boolean(text: &str) -> anyhow::Result<Vec<u8>> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "t" | "yes" | "y" => Ok(sql!("1")),
        "0" | "false" | "f" | "no" | "n" => Ok(sql!("0")),
        _ => bail!("1, 0, true, false, yes or no expected: see --null and --as-is"),
    }
}
