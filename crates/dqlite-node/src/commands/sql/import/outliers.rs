//! Finds rows that do not look like data, such as units or totals. They may still be data, so they only cause a warning.

use super::column::{excerpt, is_number};
use super::csv::Row;

/// A column needs at least this many numbers to be considered numeric.
const NUMBERS_MIN: u64 = 3;

/// The labels, in lower case, with which a row of totals begins.
const TOTALS: [&str; 7] = ["total", "totals", "grand total", "subtotal", "sum", "summe", "gesamt"];

#[derive(Default)]
pub struct Outliers {
    fields: Vec<Counts>,
    /// The line of the latest row, if that looks like totals.
    totals: Option<u64>,
}

#[derive(Default)]
struct Counts {
    numbers: u64,
    others: u64,
    /// Line and excerpt of the first value that is not a number.
    first_other: Option<(u64, String)>,
}

impl Outliers {
    /// `null` is the text that stands for no value.
    pub fn handle_row(&mut self, row: &Row, null: Option<&str>) {
        self.fields.resize_with(row.fields().len(), Counts::default);
        let texts = row.fields().map(|field| field.text.trim_ascii());
        let values = texts.zip(&mut self.fields);
        let mut label = None;
        for (text, counts) in
            values.filter(|(text, _)| !text.is_empty() && Some(*text) != null.map(str::as_bytes))
        {
            label.get_or_insert(text.strip_suffix(b":").unwrap_or(text));
            if is_number(text) {
                counts.numbers += 1;
            } else {
                counts.others += 1;
                counts.first_other.get_or_insert_with(|| (row.line, excerpt(text)));
            }
        }
        let is_total = |label: &[u8]| TOTALS.iter().any(|total| label.eq_ignore_ascii_case(total.as_bytes()));
        self.totals = label.is_some_and(is_total).then_some(row.line);
    }

    /// The warning to print after the last row, if any. The `numeric` fields were all converted, however they look.
    pub fn warning(&self, numeric: impl Iterator<Item = bool>) -> Option<String> {
        if let Some(line) = self.totals {
            return Some(format!("line {line} looks like totals, but is imported as a row"));
        }
        let unchecked = self
            .fields
            .iter()
            .zip(numeric)
            .filter_map(|(counts, is_numeric)| (!is_numeric).then_some(counts));
        let mut odd = unchecked.filter(|counts| counts.others == 1 && counts.numbers >= NUMBERS_MIN);
        let (line, text) = odd.next()?.first_other.as_ref()?;
        Some(format!("line {line} is imported, but has {text} where all other rows have a number"))
    }
}
