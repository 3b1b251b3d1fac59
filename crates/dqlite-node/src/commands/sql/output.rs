//! Prints rows as they arrive: as a table for people, or as CSV or JSON for programs.
//!
//! Programs parse these formats, so they stay fixed. A statement fails if its output lacks a part of a value. Where only
//! the type is lost, as is usual in CSV, there is a warning.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};

use clap::ValueEnum;
use dqlite_wire::{Rows, Value};

use super::literal;
use crate::terminal::{table, visible, warn};

/// Rows that decide how wide a table's columns are. Later ones are printed as they come.
const MEASURED_ROWS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns
    Table,
    /// A line with the names, then the rows; NULL is an empty field, and an empty text ""
    Csv,
    /// CSV in which no text becomes a formula
    Spreadsheet,
    /// An array of objects for each result
    Json,
}

/// Returns the next row.
type Next<'a> = dyn FnMut() -> anyhow::Result<Option<Vec<Value>>> + 'a;

/// Prints a result; nothing if the statement has no columns. Returns what the output lacks. That is no error here, since
/// the statement must run to its end either way.
pub fn print(rows: &mut Rows<'_>, format: Format, out: &mut dyn Write) -> anyhow::Result<Vec<String>> {
    let names = rows.columns().to_vec();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut losses =
        Losses { format, names: &names, rows: 0, found: Vec::new(), like_blobs: BTreeSet::new() };
    let mut next = || Ok(rows.next_row()?.inspect(|row| losses.handle_row(row, rows.cut_column())));
    // The standard output alone would make a system call for each row.
    let mut out = BufWriter::new(out);
    print_rows(&names, &mut next, format, &mut out)?;
    out.flush()?;
    // Warn after the rows, so that the two do not interleave on a terminal.
    let mut lacking = Vec::new();
    for (loss, text) in losses.found {
        match loss {
            Loss::SameName | Loss::Infinity | Loss::NotUtf8 | Loss::Cut => lacking.push(text),
            Loss::LoneNull | Loss::LikeBlob => warn(text),
        }
    }
    if rows.has_guessed() {
        warn(
            "this server sends NULL like an empty date or a false boolean: select +column to tell them apart",
        );
    }
    Ok(lacking)
}

/// Prints a result with one column, `name`.
pub fn print_names(names: &[String], format: Format, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut rows = names.iter().map(|name| vec![Value::Text(name.clone().into())]);
    print_rows(&["name".to_owned()], &mut || Ok(rows.next()), format, out)
}

fn print_rows(
    names: &[String],
    next: &mut Next<'_>,
    format: Format,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    match format {
        Format::Table => print_table(names, next, out),
        Format::Csv => print_csv(names, next, csv_field, out),
        Format::Spreadsheet => print_csv(names, next, spreadsheet_field, out),
        Format::Json => print_json(names, next, out),
    }
}

/// A way in which an output format loses information.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    SameName,
    Infinity,
    NotUtf8,
    LoneNull,
    LikeBlob,
    Cut,
}

/// Finds the first loss of each kind. A text that `.import` would take for a blob is reported for each column.
struct Losses<'a> {
    format: Format,
    names: &'a [String],
    rows: u64,
    found: Vec<(Loss, String)>,
    like_blobs: BTreeSet<&'a str>,
}

impl Losses<'_> {
    fn handle_row(&mut self, row: &[Value], cut_column: Option<usize>) {
        self.rows += 1;
        if let Some(name) = cut_column.and_then(|column| self.names.get(column))
            && self.found.iter().all(|(known, _)| *known != Loss::Cut)
        {
            let what = "a text shows only up to its first NUL; select hex() of it";
            self.found.push((Loss::Cut, format!("row {}, column {name}: {what}", self.rows)));
        }
        if self.format == Format::Table {
            return;
        }
        let is_json = self.format == Format::Json;
        let mut seen = BTreeSet::new();
        for (name, value) in self.names.iter().zip(row) {
            if is_json && self.rows == 1 && !seen.insert(name) {
                let text =
                    format!("several columns are named {name}, and most JSON parsers keep one: use AS");
                self.found.push((Loss::SameName, text));
            }
            let Some(loss) = loss(value, is_json, row.len()) else { continue };
            let is_new_column = loss == Loss::LikeBlob && self.like_blobs.insert(name);
            if is_new_column || self.found.iter().all(|(known, _)| *known != loss) {
                let what = match value {
                    Value::Float(number) => format!("JSON has no {number}, and shows null; use --format csv"),
                    Value::Text(text) if loss == Loss::NotUtf8 => {
                        let bytes = text.utf8_chunks().next().map(|chunk| visible(chunk.invalid()));
                        format!(
                            "{} is not UTF-8, and shows as U+FFFD; select hex() of it",
                            bytes.unwrap_or_default()
                        )
                    }
                    Value::Null => {
                        "NULL as the only field shows like an empty text; use --format json".to_owned()
                    }
                    _ => "a text shows like a blob; select typeof() of it".to_owned(),
                };
                self.found.push((loss, format!("row {}, column {name}: {what}", self.rows)));
            }
        }
    }
}

fn loss(value: &Value, is_json: bool, columns: usize) -> Option<Loss> {
    match value {
        Value::Float(number) if is_json && !number.is_finite() => Some(Loss::Infinity),
        Value::Text(text) if is_json && str::from_utf8(text).is_err() => Some(Loss::NotUtf8),
        Value::Text(text) if literal::blob(text).is_some() => Some(Loss::LikeBlob),
        Value::Null if !is_json && columns == 1 => Some(Loss::LoneNull),
        _ => None,
    }
}

fn print_table(names: &[String], next: &mut Next<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let cells = |row: Vec<Value>| row.iter().map(|value| visible(text(value))).collect::<Vec<_>>();
    let mut measured = vec![names.iter().map(visible).collect()];
    while measured.len() <= MEASURED_ROWS
        && let Some(row) = next()?
    {
        measured.push(cells(row));
    }
    let widths = table::widths(&measured);
    measured.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());
    for row in &measured {
        writeln!(out, "{}", table::line(row, &widths, 0))?;
    }
    while let Some(row) = next()? {
        writeln!(out, "{}", table::line(&cells(row), &widths, 0))?;
    }
    Ok(())
}

fn print_csv(
    names: &[String],
    next: &mut Next<'_>,
    text_field: fn(&[u8]) -> Vec<u8>,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let field = |value: &Value| match value {
        // Parsers skip a line that is empty or blank.
        Value::Null if names.len() == 1 => text_field(b""),
        Value::Null => Vec::new(),
        Value::Text(text) if names.len() == 1 && text.trim_ascii().is_empty() => literal::quoted(text, b'"'),
        Value::Text(text) => text_field(text),
        // A spreadsheet would interpret `-inf` as a formula.
        Value::Float(number) if number.is_infinite() => text_field(&text(value)),
        Value::Integer(_) | Value::Float(_) | Value::Blob(_) => text(value),
    };
    let mut row = Some(names.iter().map(|name| Value::Text(name.clone().into())).collect::<Vec<_>>());
    while let Some(values) = row {
        let mut line = values.iter().map(field).collect::<Vec<_>>().join(&b',');
        line.push(b'\n');
        out.write_all(&line)?;
        row = next()?;
    }
    Ok(())
}

fn csv_field(text: &[u8]) -> Vec<u8> {
    let needs_quotes = text.is_empty() || dqlite_formats::scan::until(text, *b",\"\r\n") < text.len();
    if needs_quotes { literal::quoted(text, b'"') } else { text.to_vec() }
}

/// Text that may be a formula gets an apostrophe before it. Spreadsheets may trim it first, or begin a cell at a
/// semicolon or tab that is not in quotes.
fn spreadsheet_field(text: &[u8]) -> Vec<u8> {
    let lossy = String::from_utf8_lossy(text);
    // Skip leading apostrophes too, so that `'=x` gets another one and stays distinct from an escaped `=x`.
    let start =
        lossy.trim_start_matches(|found: char| found.is_whitespace() || found.is_control() || found == '\'');
    if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
        csv_or_quoted(&[b"'", text].concat())
    } else {
        csv_or_quoted(text)
    }
}

fn csv_or_quoted(text: &[u8]) -> Vec<u8> {
    if text.iter().any(|byte| b";\t".contains(byte)) { literal::quoted(text, b'"') } else { csv_field(text) }
}

fn print_json(names: &[String], next: &mut Next<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let names: Vec<String> =
        names.iter().map(|name| serde_json::Value::from(name.as_str()).to_string()).collect();
    let mut before = "[";
    while let Some(row) = next()? {
        let fields: Vec<String> =
            names.iter().zip(&row).map(|(name, value)| format!("{name}:{}", json(value))).collect();
        write!(out, "{before}{{{}}}", fields.join(","))?;
        before = ",\n";
    }
    writeln!(out, "{}]", if before == "[" { "[" } else { "" })?;
    Ok(())
}

fn json(value: &Value) -> serde_json::Value {
    match value {
        Value::Null => serde_json::Value::Null,
        Value::Integer(number) => (*number).into(),
        // Infinity becomes null. Parsers in Go and Rust would refuse a whole result with 9e999.
        Value::Float(number) => (*number).into(),
        Value::Text(_) | Value::Blob(_) => String::from_utf8_lossy(&text(value)).into(),
    }
}

/// The value as SQL shows it; text without quotes.
fn text(value: &Value) -> Vec<u8> {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string().into(),
        Value::Float(number) => format!("{number:?}").into(),
        Value::Text(bytes) => bytes.clone(),
        Value::Blob(bytes) => format!("x'{}'", literal::hex(bytes).to_ascii_uppercase()).into(),
    }
}
