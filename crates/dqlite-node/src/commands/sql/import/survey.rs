//! Reads a whole file for the notation of each column. It keeps two values of a column, whatever the file's size.

use anyhow::ensure;

use super::column::Kind;
use super::csv::Reader;
use super::layout::Layout;
use super::notation::Evidence;
use super::{Options, columns, date, first_row, number};
use crate::commands::sql::session::Session;

/// The evidence for each field of a row.
pub fn run(session: &mut Session, mut reader: Reader, options: &Options) -> anyhow::Result<Vec<Evidence>> {
    let Some(first) = first_row(&mut reader, options)? else { return Ok(Vec::new()) };
    let layout = Layout::new(&first, columns(session, options)?, options)?;
    let mut found: Vec<Evidence> = layout.kinds().map(|_| Evidence::default()).collect();
    let mut next = if layout.has_header() { reader.next_row()? } else { Some(first) };
    while let Some(row) = next {
        ensure!(!session.take_interrupt(), "interrupted");
        for ((field, kind), evidence) in row.fields().zip(layout.kinds()).zip(&mut found) {
            let text = String::from_utf8_lossy(field.text.trim_ascii());
            let clue = match kind {
                _ if options.null.as_deref() == Some(&text) => None,
                Some(Kind::Integer | Kind::Number) => number::clue(&text),
                Some(Kind::Date) => date::clue(&text),
                Some(Kind::Text | Kind::TextOrBlob | Kind::Untyped | Kind::Mixed | Kind::Boolean) | None => {
                    None
                }
            };
            if let Some(clue) = clue {
                evidence.count(clue, row.line, &text);
            }
        }
        next = reader.next_row()?;
    }
    Ok(found)
}
