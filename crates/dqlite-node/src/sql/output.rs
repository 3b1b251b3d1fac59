//! Prints rows as they come: as a table for people, as CSV or JSON for programs.

use std::io::Write;

use clap::ValueEnum;
use dqlite_wire::{Rows, Value};
use unicode_width::UnicodeWidthStr;

/// Rows that decide how wide a table's columns are. Later ones are printed as they come.
const MEASURED_ROWS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns
    Table,
    /// A line with the names, then the rows; NULL is an empty field
    Csv,
    /// An array of objects for each result
    Json,
}

/// Prints a result; nothing if the statement has no columns.
pub fn print(rows: &mut Rows<'_>, format: Format, out: &mut dyn Write) -> anyhow::Result<()> {
    if rows.columns().is_empty() {
        return Ok(());
    }
    match format {
        Format::Table => print_table(rows, out),
        Format::Csv => print_csv(rows, out),
        Format::Json => print_json(rows, out),
    }
}

fn print_table(rows: &mut Rows<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let names: Vec<String> = rows.columns().iter().map(|name| visible(name)).collect();
    let mut measured = Vec::new();
    while measured.len() < MEASURED_ROWS
        && let Some(row) = rows.next_row()?
    {
        measured.push(row.iter().map(|value| visible(&text(value))).collect::<Vec<_>>());
    }
    let width = |column: usize| {
        let cells = measured.iter().filter_map(|row| row.get(column)).chain(names.get(column));
        cells.map(|cell| cell.width()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..names.len()).map(width).collect();
    print_line(&names, &widths, out)?;
    let rules: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
    writeln!(out, "{}", rules.join("  "))?;
    for row in &measured {
        print_line(row, &widths, out)?;
    }
    while let Some(row) = rows.next_row()? {
        let cells: Vec<String> = row.iter().map(|value| visible(&text(value))).collect();
        print_line(&cells, &widths, out)?;
    }
    Ok(())
}

fn print_line(cells: &[String], widths: &[usize], out: &mut dyn Write) -> anyhow::Result<()> {
    let mut line = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        line.push_str(cell);
        line.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.width()) + 2));
    }
    writeln!(out, "{}", line.trim_end())?;
    Ok(())
}

fn print_csv(rows: &mut Rows<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut csv = csv::Writer::from_writer(out);
    csv.write_record(rows.columns()).map_err(of_csv)?;
    while let Some(row) = rows.next_row()? {
        let fields = row.iter().map(|value| match value {
            Value::Null => Vec::new(),
            Value::Text(text) => text.clone(),
            other => text(other).into_bytes(),
        });
        csv.write_record(fields).map_err(of_csv)?;
    }
    csv.flush()?;
    Ok(())
}

/// The error of the output itself, so that a closed pipe is known as one.
fn of_csv(error: csv::Error) -> anyhow::Error {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error.into(),
        other => anyhow::anyhow!("CSV: {other:?}"),
    }
}

fn print_json(rows: &mut Rows<'_>, out: &mut dyn Write) -> anyhow::Result<()> {
    let names: Vec<String> =
        rows.columns().iter().map(|name| serde_json::Value::from(name.as_str()).to_string()).collect();
    let mut before = "[";
    while let Some(row) = rows.next_row()? {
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
        // JSON has no infinity: then this is null.
        Value::Float(number) => (*number).into(),
        Value::Text(_) | Value::Blob(_) => text(value).into(),
    }
}

/// The value as SQL shows it; text without quotes.
fn text(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Text(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Blob(bytes) => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
            format!("x'{digits}'")
        }
    }
}

/// The text on one line, without what a terminal would obey.
fn visible(text: &str) -> String {
    if !text.contains(char::is_control) {
        return text.to_owned();
    }
    let shown =
        |found: char| if found.is_control() { found.escape_default().to_string() } else { found.to_string() };
    text.chars().map(shown).collect()
}
