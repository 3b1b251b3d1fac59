//! A notation that `--decimal` or `--date-order` names is applied, or the import fails. Only columns of numbers and of
//! dates are converted, so this watches what the other columns get.

use anyhow::bail;

use super::column::{Column, Kind, excerpt};
use super::notation::Notation;
use super::{date, number};

pub struct Named {
    notation: Notation,
    /// The file has a column that the notation is for, so its other columns are meant as text.
    is_applied: bool,
    /// The first value in the notation that went into a text column, with its place.
    kept: Option<String>,
}

impl Named {
    /// `kinds` are those of the file's columns.
    pub fn new(notation: Notation, mut kinds: impl Iterator<Item = Kind>) -> Self {
        let converted = if notation.is_for_numbers() { Kind::Number } else { Kind::Date };
        Self { notation, is_applied: kinds.any(|kind| kind == converted), kept: None }
    }

    /// Refuses a value in the notation if the type of its column says neither number, date nor text.
    pub fn handle_field(&mut self, line: u64, column: &Column, field: &[u8]) -> anyhow::Result<()> {
        let is_open = !self.is_applied && self.kept.is_none();
        match column.kind {
            Kind::Mixed if self.would_convert(field) => bail!(
                "expected a column of type {} for {}, found a type that takes any text: import into a table with that \
                 type, or with TEXT if this is text",
                self.converted_type(),
                self.notation.option()
            ),
            Kind::Text | Kind::TextOrBlob | Kind::Untyped if is_open && self.would_convert(field) => {
                self.kept =
                    Some(format!("line {line}: column {}, value {}", excerpt(column.name()), excerpt(field)));
            }
            // Nearly every table has an integer, so its column counts only once it needs the notation.
            Kind::Integer if !self.is_applied && self.notation.is_for_numbers() => {
                self.is_applied = field.iter().any(|byte| b".,".contains(byte));
            }
            _ => {}
        }
        Ok(())
    }

    /// After the last row: fails if the notation had values to convert, but only in text columns.
    pub fn finish(&self) -> anyhow::Result<()> {
        let Some(place) = self.kept.as_ref().filter(|_| !self.is_applied) else { return Ok(()) };
        let option = self.notation.option();
        bail!(
            "{place}: expected a column of type {} for {option}, found one that keeps text as it is, as all columns of a \
             new table do: create the table with that type first, or leave out {option}",
            self.converted_type()
        )
    }

    fn would_convert(&self, field: &[u8]) -> bool {
        let text = String::from_utf8_lossy(field.trim_ascii());
        if self.notation.is_for_numbers() {
            number::needs_conversion(&text, self.notation)
        } else {
            date::has_order(&text)
        }
    }

    fn converted_type(&self) -> &'static str {
        if self.notation.is_for_numbers() { "REAL or NUMERIC" } else { "DATE or DATETIME" }
    }
}
