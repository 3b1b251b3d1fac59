//! Prints rows as they arrive: as a table for people, or as CSV or JSON for programs.
//!
//! Programs parse these formats, so they stay fixed. A statement fails if its output lacks a part of a value. Where only
//! the type is lost, as is usual in CSV, there is a warning.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};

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

/// Reads the next row, as [`Rows::read_row`] does.
type Next<'a> = dyn FnMut(&mut Vec<Value>) -> anyhow::Result<bool> + 'a;

/// Prints a result; nothing if the statement has no columns. Returns what the output lacks. That is no error here, since
/// the statement must run to its end either way.
pub fn print(rows: &mut Rows<'_>, format: Format, out: &mut dyn Write) -> anyhow::Result<Vec<String>> {
    let names = rows.columns().to_vec();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut losses =
        Losses { format, names: &names, rows: 0, found: Vec::new(), like_blobs: BTreeSet::new() };
    let mut next = |row: &mut Vec<Value>| {
        let is_read = rows.read_row(row)?;
        if is_read {
            losses.handle_row(row, rows.cut_column());
        }
        Ok(is_read)
    };
    // The standard output alone would make a system call for each row.
    let mut out = BufWriter::with_capacity(1 << 16, out);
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
    print_rows(
        &["name".to_owned()],
        &mut |row| Ok(rows.next().map(|next| *row = next).is_some()),
        format,
        out,
    )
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
    let cells = |row: &[Value]| row.iter().map(|value| visible(text(value))).collect::<Vec<_>>();
    let mut row = Vec::new();
    let mut measured = vec![names.iter().map(visible).collect()];
    while measured.len() <= MEASURED_ROWS && next(&mut row)? {
        measured.push(cells(&row));
    }
    let widths = table::widths(&measured);
    measured.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());
    for row in &measured {
        writeln!(out, "{}", table::line(row, &widths, 0))?;
    }
    while next(&mut row)? {
        writeln!(out, "{}", table::line(&cells(&row), &widths, 0))?;
    }
    Ok(())
}

fn print_csv(
    names: &[String],
    next: &mut Next<'_>,
    append_field: fn(&mut Vec<u8>, &[u8]),
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut row: Vec<_> = names.iter().map(|name| Value::Text(name.clone().into())).collect();
    let mut line = Vec::new();
    loop {
        for value in &row {
            match value {
                // Parsers skip a line that is empty or blank.
                Value::Null if names.len() == 1 => append_field(&mut line, b""),
                Value::Null => {}
                Value::Text(text) if names.len() == 1 && text.trim_ascii().is_empty() => {
                    literal::append_quoted(&mut line, text, b'"');
                }
                Value::Text(text) => append_field(&mut line, text),
                // A spreadsheet would interpret `-inf` as a formula.
                Value::Float(number) if number.is_infinite() => append_field(&mut line, &text(value)),
                Value::Integer(_) | Value::Float(_) | Value::Blob(_) => line.extend_from_slice(&text(value)),
            }
            line.push(b',');
        }
        line.pop();
        line.push(b'\n');
        write_and_clear(&mut line, out)?;
        if !next(&mut row)? {
            return Ok(());
        }
    }
}

/// Writes a row at once, since a terminal's output takes only whole characters.
fn write_and_clear(line: &mut Vec<u8>, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(line).map(|()| line.clear())
}

fn csv_field(line: &mut Vec<u8>, text: &[u8]) {
    if text.is_empty() || dqlite_formats::scan::until(text, *b",\"\r\n") < text.len() {
        literal::append_quoted(line, text, b'"');
    } else {
        line.extend_from_slice(text);
    }
}

/// Text that may be a formula gets an apostrophe before it. Spreadsheets may trim it first, or begin a cell at a
/// semicolon or tab that is not in quotes.
fn spreadsheet_field(line: &mut Vec<u8>, text: &[u8]) {
    let lossy = String::from_utf8_lossy(text);
    // Skip leading apostrophes too, so that `'=x` gets another one and stays distinct from an escaped `=x`.
    let start =
        lossy.trim_start_matches(|found: char| found.is_whitespace() || found.is_control() || found == '\'');
    if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
        csv_or_quoted(line, &[b"'", text].concat());
    } else {
        csv_or_quoted(line, text);
    }
}

fn csv_or_quoted(line: &mut Vec<u8>, text: &[u8]) {
    if text.iter().any(|byte| b";\t".contains(byte)) {
        literal::append_quoted(line, text, b'"');
    } else {
        csv_field(line, text);
    }
}

fn print_json(names: &[String], next: &mut Next<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let keys: Vec<String> =
        names.iter().map(|name| format!("{}:", serde_json::Value::from(name.as_str()))).collect();
    let mut row = Vec::new();
    let mut line = Vec::new();
    let mut has_rows = false;
    while next(&mut row)? {
        line.extend_from_slice(if std::mem::replace(&mut has_rows, true) { b",\n{" } else { b"[{" });
        for (key, value) in keys.iter().zip(&row) {
            line.extend_from_slice(key.as_bytes());
            append_json(&mut line, value)?;
            line.push(b',');
        }
        line.pop();
        line.push(b'}');
        write_and_clear(&mut line, out)?;
    }
    writeln!(out, "{}", if has_rows { "]" } else { "[]" })?;
    Ok(())
}

fn append_json(line: &mut Vec<u8>, value: &Value) -> serde_json::Result<()> {
    match value {
        Value::Null => serde_json::to_writer(line, &()),
        Value::Integer(number) => serde_json::to_writer(line, number),
        // Infinity becomes null. Parsers in Go and Rust would refuse a whole result with 9e999.
        Value::Float(number) => serde_json::to_writer(line, number),
        Value::Text(_) | Value::Blob(_) => {
            serde_json::to_writer(line, &*String::from_utf8_lossy(&text(value)))
        }
    }
}

/// The value as SQL shows it; text without quotes.
fn text(value: &Value) -> Cow<'_, [u8]> {
    let printed = match value {
        Value::Text(bytes) => return bytes.into(),
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Blob(bytes) => format!("x'{}'", literal::hex(bytes).to_ascii_uppercase()),
    };
    printed.into_bytes().into()
}
