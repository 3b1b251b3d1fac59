//! Converts a CSV field into a value for its column. SQLite would store `1,5` or `31/12/2024` as text even in a numeric
//! or date column, which breaks sums and comparisons, so such fields are rewritten or rejected.
//!
//! Invariant: a value that `--format csv` has printed without a warning returns unchanged to a column of the same type,
//! or a message names that column. The exception is a word such as `TRUE` in a boolean column, which becomes 1 or 0.

use std::borrow::Cow;
use std::collections::BTreeMap;

use anyhow::{Context, bail};
use rusqlite::{Connection, Statement};

use super::Options;
use super::column::{CORRECT_IT, Column, Kind, excerpt, is_number};
use super::csv::Field;
use super::date::Dates;
use super::layout::Layout;
use super::named::Named;
use super::notation::Evidence;
use super::number::Numbers;
use super::stored::{Converted, Stored};
use crate::commands::sql::literal;

/// A decimal fraction with at most this many digits survives its conversion to a float.
const SHORT_DIGITS: usize = 15;

/// What the exported value may have been instead of the stored one. CSV has no types.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    Blob,
    Number,
    LastBit,
    Text,
}

pub struct Converter<'a> {
    options: &'a Options,
    /// The file has the layout of `--format csv`, so a field such as `1,5` may have been stored as that text.
    may_be_export: bool,
    numbers: Numbers,
    dates: Dates<'a>,
    named: Vec<Named>,
    to_real: Statement<'a>,
    line: u64,
    /// The first warning of each kind, for each column.
    doubts: BTreeMap<(Vec<u8>, Doubt), String>,
}

impl<'a> Converter<'a> {
    pub fn new(
        sqlite: &'a Connection,
        options: &'a Options,
        separator: Option<u8>,
        layout: &Layout,
    ) -> rusqlite::Result<Self> {
        let notations = options.decimal.into_iter().chain(options.date_order);
        Ok(Self {
            options,
            may_be_export: matches!(separator, None | Some(b',')) && !layout.is_padded(),
            numbers: Numbers::new(options.decimal, separator),
            dates: Dates::new(sqlite, options.date_order)?,
            named: notations.map(|it| Named::new(it, layout.kinds().flatten())).collect(),
            to_real: sqlite.prepare("SELECT CAST(?1 AS REAL)")?,
            line: 0,
            doubts: BTreeMap::new(),
        })
    }

    pub fn handle_survey(&mut self, columns: &[Evidence]) {
        self.numbers.handle_survey(columns);
    }

    pub fn begin_row(&mut self, line: u64) {
        self.line = line;
        self.numbers.begin_row(line);
        self.dates.begin_row(line);
    }

    /// Makes the checks that need all rows, and returns the warnings.
    pub fn finish(self) -> anyhow::Result<Vec<String>> {
        self.numbers.finish()?;
        self.named.iter().try_for_each(Named::finish)?;
        Ok(self.dates.warning().into_iter().chain(self.doubts.into_values()).collect())
    }

    /// The value to store for the field.
    pub fn value<'f>(
        &mut self,
        column: &Column,
        field: Field<'f>,
        evidence: &mut Evidence,
    ) -> anyhow::Result<Converted<'f>> {
        let text = if column.kind.takes_any_text() { field.text } else { field.text.trim_ascii() };
        let is_empty_text = field.is_quoted || (column.is_required && column.kind.takes_any_text());
        let is_null = self.options.null.as_ref().is_some_and(|null| null.as_bytes() == text);
        if is_null || (field.text.is_empty() && !is_empty_text) {
            return Ok(Stored::Null);
        }
        let name = || excerpt(column.name());
        let was_used = evidence.is_used();
        let watched = self.named.iter_mut().try_for_each(|it| it.handle_field(self.line, column, text));
        let (value, doubt) = watched
            .and_then(|()| self.convert(column.kind, field, evidence))
            .with_context(|| format!("column {}, value {}", name(), excerpt(text)))?;
        let shown = || value.map(AsRef::as_ref).shown();
        if !was_used && let Some(note) = evidence.note() {
            let stored = shown();
            // `1.200` would be as ambiguous as the field, so print `1.2`.
            let stored = stored.parse().map_or_else(|_| stored.clone(), |number: f64| number.to_string());
            let warning =
                format!("column {}: {note}, so {} is stored as {stored:.60}", name(), excerpt(text));
            // It replaces the warning for a single rewritten value.
            self.doubts.insert((column.name().to_vec(), Doubt::Text), warning);
        }
        if let Some(doubt) = doubt {
            self.doubts.entry((column.name().to_vec(), doubt)).or_insert_with(|| {
                let outcome = match doubt {
                    Doubt::Blob => "text, but may have been a blob".to_owned(),
                    Doubt::Number => "text, but may have been a number".to_owned(),
                    Doubt::LastBit => "SQLite reads it, which may differ in the last bit".to_owned(),
                    Doubt::Text if text.is_empty() => "NULL".to_owned(),
                    Doubt::Text => format!("{:.60}", shown()),
                };
                format!(
                    "line {}, column {}: {} is stored as {outcome}",
                    self.line,
                    name(),
                    excerpt(field.text)
                )
            });
        }
        Ok(value)
    }

    fn convert<'f>(
        &mut self,
        kind: Kind,
        field: Field<'f>,
        evidence: &mut Evidence,
    ) -> anyhow::Result<(Converted<'f>, Option<Doubt>)> {
        let unchanged = Stored::Text(field.text.into());
        if let Some(bytes) = literal::blob(field.text) {
            let stays_text = self.options.as_is || kind == Kind::Text;
            return Ok(if stays_text {
                (unchanged, Some(Doubt::Blob))
            } else {
                (Stored::Blob(bytes.into()), None)
            });
        }
        // The first conversion is much faster, and fails only with `--encoding bytes`.
        let text =
            || str::from_utf8(field.text).map_or_else(|_| String::from_utf8_lossy(field.text), Cow::from);
        let is_blank = field.text.trim_ascii().is_empty();
        let is_bare_number = || !field.is_quoted && is_printed_number(&text());
        let (value, doubt) = match kind {
            _ if is_blank && !kind.takes_any_text() => (Stored::Null, None),
            _ if self.options.as_is => return Ok((unchanged, None)),
            Kind::Text | Kind::TextOrBlob => return Ok((unchanged, None)),
            Kind::Mixed if is_bare_number() => return self.exact(text().into_owned()),
            Kind::Untyped | Kind::Mixed => {
                let may_be_number =
                    self.may_be_export && (is_bare_number() || matches!(field.text, b"inf" | b"-inf"));
                return Ok((unchanged, may_be_number.then_some(Doubt::Number)));
            }
            Kind::Integer => (Stored::Integer(self.numbers.integer(text().trim_ascii(), evidence)?), None),
            Kind::Number => {
                self.numbers.real(text().trim_ascii(), evidence).and_then(|number| self.exact(number))?
            }
            Kind::Date => match self.dates.check(text().trim_ascii(), evidence)? {
                number if is_number(number.as_bytes()) => self.exact(number)?,
                date => (Stored::Text(date.into_bytes().into()), None),
            },
            Kind::Boolean => return Ok((Stored::Integer(boolean(text().trim_ascii())?), None)),
        };
        // These columns have numeric affinity, so they cannot have held a number as text.
        let is_rewritten =
            !matches!(&value, Stored::Text(text) if *text == field.text) && !is_number(field.text);
        // A user who names the notation expects the values to be rewritten.
        let named = if kind == Kind::Date { self.options.date_order } else { self.options.decimal };
        let is_expected = named.is_some() && !is_blank;
        let is_surprising = is_rewritten && self.may_be_export && !is_expected;
        Ok((value, is_surprising.then_some(Doubt::Text).or(doubt)))
    }

    /// SQLite reads some decimal fractions with an error in the last bit. That is corrected only for long ones, which a
    /// program has printed: a short one must equal the same literal in a query.
    fn exact(&mut self, number: String) -> anyhow::Result<(Converted<'static>, Option<Doubt>)> {
        if let Ok(integer) = number.parse() {
            return Ok((Stored::Integer(integer), None));
        }
        let real: f64 = number.parse()?;
        let significant = number.trim_matches(['+', '-', '0', '.']).bytes().filter(u8::is_ascii_digit);
        if number.contains(['e', 'E']) || significant.count() > SHORT_DIGITS || real.fract() == 0.0 {
            return Ok((Stored::Float(real), None));
        }
        let is_misread =
            self.may_be_export && self.to_real.query_row([&number], |row| row.get::<_, f64>(0))? != real;
        Ok((Stored::Decimal(number.into_bytes().into()), is_misread.then_some(Doubt::LastBit)))
    }
}

/// Whether the output formats print a finite number exactly like this. Others, such as `007`, would lose their spelling.
fn is_printed_number(text: &str) -> bool {
    text.parse().is_ok_and(|number: i64| number.to_string() == text)
        || text.parse().is_ok_and(|number: f64| number.is_finite() && format!("{number:?}") == text)
}

fn boolean(text: &str) -> anyhow::Result<i64> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "t" | "yes" | "y" => Ok(1),
        "0" | "false" | "f" | "no" | "n" => Ok(0),
        _ => bail!("expected 1, 0, true, false, yes or no: {CORRECT_IT}"),
    }
}
