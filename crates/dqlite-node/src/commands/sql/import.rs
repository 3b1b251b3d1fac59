//! `.import`: adds the rows of a CSV file to a table atomically. Ambiguous input is rejected with its line number.
//!
//! Most files are read once. After a value with two readings the import is rolled back, a `survey` finds each column's
//! `notation`, and the import runs again.

mod batch;
mod column;
mod convert;
mod csv;
mod date;
mod layout;
mod named;
mod notation;
mod number;
mod outliers;
mod stored;
mod survey;

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use clap::Args;

use super::literal::{self, sql};
use super::session::{RolledBack, Session};
use super::source::{Encoding, Source};
use crate::terminal::warn;
use batch::Batch;
use column::{Column, is_number};
use convert::Converter;
use csv::{Reader, Row};
use layout::{DroppedLabels, Layout};
use notation::{Ambiguous, Evidence, Notation};
use outliers::Outliers;

/// See `command::HELP`.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// SQLite's shell needs this.
    #[arg(long = "csv")]
    _csv: bool,
    #[arg(long)]
    encoding: Option<Encoding>,
    #[arg(long, value_parser = separator)]
    separator: Option<u8>,
    #[arg(long, default_value_t = 0)]
    skip: u64,
    #[arg(long)]
    no_header: bool,
    #[arg(long, allow_hyphen_values = true)]
    null: Option<String>,
    #[arg(long, value_parser = decimal_mark)]
    decimal: Option<Notation>,
    #[arg(long, value_parser = date_order)]
    date_order: Option<Notation>,
    #[arg(long, conflicts_with_all = ["decimal", "date_order"])]
    as_is: bool,
    file: PathBuf,
    table: String,
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one sign, or tab"),
    }
}

fn decimal_mark(text: &str) -> Result<Notation, &'static str> {
    match text {
        "." => Ok(Notation::DecimalPoint),
        "," => Ok(Notation::DecimalComma),
        _ => Err("expected a point or a comma"),
    }
}

fn date_order(text: &str) -> Result<Notation, &'static str> {
    match &*text.to_ascii_lowercase() {
        "dmy" => Ok(Notation::DayFirst),
        "mdy" => Ok(Notation::MonthFirst),
        _ => Err("expected dmy or mdy"),
    }
}

pub fn run(session: &mut Session, options: &Options) -> anyhow::Result<()> {
    let file = options.file.display();
    for warning in import_file(session, options).with_context(|| file.to_string())? {
        warn(format_args!("{file}: {warning}"));
    }
    Ok(())
}

/// Returns the warnings.
fn import_file(session: &mut Session, options: &Options) -> anyhow::Result<Vec<String>> {
    let file = Arc::new(File::open(&options.file)?);
    // A pipe or a terminal can be read only once.
    let is_regular = file.metadata().is_ok_and(|it| it.is_file());
    let start = is_regular.then(|| file.as_ref().stream_position().ok()).flatten();
    let reader = || {
        start.map(|start| file.as_ref().seek(SeekFrom::Start(start))).transpose()?;
        let source = Source::new(Box::new(Arc::clone(&file)), options.encoding)?;
        anyhow::Ok(Reader::new(source, options.separator))
    };
    let attempt = |session: &mut Session, evidence| {
        let mut reader = reader()?;
        let mut warnings = Vec::new();
        session
            .atomically("BEGIN IMMEDIATE", |it| import(it, &mut reader, options, evidence, &mut warnings))?;
        anyhow::Ok(warnings)
    };
    // If the connection ends during the rollback, a second attempt would lack the user's transaction or PRAGMAs.
    let state = |session: &Session| (session.in_transaction(), session.state().has_settings());
    let before = state(session);
    match attempt(session, Vec::new()) {
        Err(error)
            if error.is::<Ambiguous>()
                && start.is_some()
                && !error.is::<RolledBack>()
                && state(session) == before =>
        {
            let evidence = survey::run(session, reader()?, options)?;
            attempt(session, evidence)
        }
        outcome => outcome,
    }
}

/// `evidence` has the result of a survey, or is empty.
fn import(
    session: &mut Session,
    reader: &mut Reader,
    options: &Options,
    mut evidence: Vec<Evidence>,
    warnings: &mut Vec<String>,
) -> anyhow::Result<()> {
    let Some(first) = first_row(reader, options)? else {
        let may_be_empty = options.no_header || options.skip > 0;
        ensure!(
            may_be_empty && !columns(session, options)?.is_empty(),
            "expected a header, found an input without rows"
        );
        return Ok(());
    };
    // Defer any error in the second row, so that errors in the header are reported first.
    let second = reader.next_row();
    let has_labels = !layout::starts_with_value(&first)
        && matches!(&second, Ok(Some(row)) if layout::starts_with_value(row));
    let layout = prepare(session, &first, has_labels, options, warnings)
        .with_context(|| format!("line {}", first.line))?;
    let mut batch = Batch::new(session, layout.insert(&options.table));
    let mut empty_line = None;
    let mut skipped = None;
    let mut ambiguous = None;
    let mut needs_empty_text = false;
    let mut labels = DroppedLabels::default();
    let mut outliers = Outliers::default();
    let sqlite = rusqlite::Connection::open_in_memory()?;
    let mut converter = Converter::new(&sqlite, options, reader.separator(), &layout)?;
    converter.handle_survey(&evidence);
    evidence.resize_with(layout.kinds().count(), Evidence::default);
    let mut read_ahead = [Ok(Some(first)), second].into_iter().skip(layout.has_header().into());
    while let Some(row) = read_ahead.next().unwrap_or_else(|| reader.next_row())? {
        let line = row.line;
        if row.is_empty() {
            if row.fields().len() > 1 {
                skipped.get_or_insert(line);
            }
            empty_line.get_or_insert(line);
            continue;
        }
        // With one column, an empty line between others may have been meant as a row.
        if layout.has_one_field() {
            skipped = skipped.or(empty_line);
        }
        if ambiguous.is_none() && options.null.is_none() && layout.is_ambiguous(&row) {
            ambiguous = Some(line);
        }
        needs_empty_text |= layout.needs_empty_text(&row);
        if let Some(label) = layout.dropped_label(&row) {
            labels.handle_label(line, label)?;
        }
        outliers.handle_row(&row, options.null.as_deref());
        converter.begin_row(line);
        let values =
            layout.values(&row, &mut converter, &mut evidence).with_context(|| format!("line {line}"))?;
        batch.push(session, line, &values)?;
    }
    warnings
        .extend(skipped.map(|line| format!("line {line} and any later rows without values are left out")));
    warnings.extend(ambiguous.map(|line| {
        // The option holds for all columns, so it would violate a NOT NULL constraint.
        let advice = if needs_empty_text { "" } else { "; --null '' makes it NULL" };
        format!("line {line}: all fields are quoted, and \"\" is taken for an empty text{advice}")
    }));
    warnings.extend(labels.warning());
    warnings.extend(converter.finish()?);
    if !options.as_is {
        warnings.extend(outliers.warning(layout.numeric_fields()));
    }
    batch.finish(session)
}

fn first_row(reader: &mut Reader, options: &Options) -> anyhow::Result<Option<Row>> {
    reader.skip_lines(options.skip)?;
    while let Some(row) = reader.next_row()? {
        // Skip Excel's `sep=` line. The reader has already detected the separator from it.
        let is_hint = row.fields().map(|field| field.text).eq([&b"sep="[..], b""]);
        if !row.is_empty() && !is_hint {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Creates the table if there is none, and finds its columns in the first row.
fn prepare(
    session: &mut Session,
    first: &Row,
    has_labels: bool,
    options: &Options,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Layout> {
    let mut table = columns(session, options)?;
    let is_new = table.is_empty();
    if is_new {
        if options.no_header {
            bail!("no such table: {}; without a header, create it first", options.table);
        }
        let labels = has_labels.then(|| layout::label_column(first));
        session.execute(layout::create_table(first, labels.as_deref(), &options.table)?)?;
        warnings.extend(
            labels.map(|name| format!("the first field has no name, so its column is called {name}")),
        );
        table = columns(session, options)?;
    }
    let layout = Layout::new(first, table, options)?;
    let line = first.line;
    if is_new && first.fields().any(|field| is_number(field.text)) {
        warnings.push(format!("line {line} has a number, but is taken for the names of the columns"));
    } else if !layout.has_header() && !options.no_header && options.skip == 0 {
        warnings
            .push(format!("line {line} names no column, and is taken for values; --no-header confirms that"));
    }
    Ok(layout)
}

fn columns(session: &mut Session, options: &Options) -> anyhow::Result<Vec<Column>> {
    let rows = session.select(sql!("PRAGMA table_info(", literal::name(options.table.as_bytes()), ")"))?;
    rows.iter().map(|row| Column::of(row)).collect()
}
