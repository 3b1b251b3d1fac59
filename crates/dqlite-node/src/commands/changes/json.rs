//! The feed's lines. They are written piece by piece, so columns keep their order and a large value is not copied.

use std::collections::BTreeMap;
use std::io::{Result, Write};

use dqlite_changes::{Change, Column, RowChange, SchemaChange, SchemaObject, Table, Value};
use dqlite_wire::follow::{CommitTime, Position};
use jiff::Timestamp;

const OPERATIONS: [&str; 4] = ["insert", "update", "delete", "schema"];

/// The largest integer that differs from its neighbours as a double.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// How a line is written.
#[derive(Clone, Copy)]
pub struct Style {
    /// It is the first line of a run.
    pub is_start: bool,
    pub safe_integers: bool,
}

/// A table's number of changes for each of the [`OPERATIONS`].
#[derive(Default)]
pub struct Counts([u64; OPERATIONS.len()]);

impl Counts {
    pub fn add(&mut self, change: Change<'_>) {
        for (count, name) in self.0.iter_mut().zip(OPERATIONS) {
            *count += u64::from(name == operation(change));
        }
    }
}

fn operation(change: Change<'_>) -> &'static str {
    match change {
        Change::Row(RowChange { old: None, .. }) => "insert",
        Change::Row(RowChange { new: None, .. }) => "delete",
        Change::Row(_) => "update",
        Change::Schema(_) => "schema",
    }
}

/// The table that a change belongs to, by its newer name.
pub fn table_of(change: Change<'_>) -> &str {
    match change {
        Change::Row(row) => row.table.name(),
        Change::Schema(schema) => schema.new.or(schema.old).map_or("", SchemaObject::table_name),
    }
}

pub fn change(out: &mut impl Write, change: Change<'_>, style: Style) -> Result<()> {
    write!(out, "{{\"op\":\"{}\",\"table\":", operation(change))?;
    string(out, table_of(change))?;
    match change {
        Change::Row(change) => rows(out, change, style)?,
        Change::Schema(change) => schema(out, change, style)?,
    }
    end(out, style)
}

pub fn commit(
    out: &mut impl Write,
    position: Position,
    CommitTime { earliest_us, latest_us }: CommitTime,
    summary: Option<BTreeMap<String, Counts>>,
    style: Style,
) -> Result<()> {
    // Rounded up, so that the state at this time has the commit.
    let time =
        i64::try_from(latest_us.div_ceil(1000)).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
    write!(
        out,
        "{{\"op\":\"commit\",\"position\":\"{position}\",\"time\":\"{:.3}\"",
        time.unwrap_or(Timestamp::MAX)
    )?;
    if earliest_us == 0 {
        out.write_all(b",\"time_uncertain\":true")?;
    }
    if let Some(summary) = summary {
        out.write_all(b",\"tables\":")?;
        list(out, b"{}", summary, |out, (table, Counts(counts))| {
            string(out, &table)?;
            out.write_all(b":")?;
            list(out, b"{}", OPERATIONS.iter().zip(counts), |out, (name, count)| {
                write!(out, "\"{name}\":{count}")
            })
        })?;
    }
    end(out, style)
}

fn end(out: &mut impl Write, style: Style) -> Result<()> {
    out.write_all(if style.is_start { b",\"start\":true}\n" } else { b"}\n" })
}

fn rows(
    out: &mut impl Write,
    RowChange { table, rowid, old, new }: RowChange<'_>,
    style: Style,
) -> Result<()> {
    if let Some(rowid) = rowid
        && table.key().is_empty()
    {
        out.write_all(b",\"rowid\":")?;
        value(out, &Value::Integer(rowid), style)?;
    }
    for (label, values) in [(b",\"old\":", old), (b",\"new\":", new)] {
        let Some(values) = values else { continue };
        out.write_all(label)?;
        list(out, b"{}", table.columns().iter().zip(values), |out, (column, content)| {
            string(out, column.name())?;
            out.write_all(b":")?;
            value(out, content, style)
        })?;
    }
    Ok(())
}

fn schema(
    out: &mut impl Write,
    SchemaChange { old, new, origins }: SchemaChange<'_>,
    style: Style,
) -> Result<()> {
    out.write_all(b",\"type\":")?;
    string(out, new.or(old).map_or("", SchemaObject::kind))?;
    if let Some(old) = old {
        begin_object(out, "old", old)?;
        out.write_all(b"}")?;
    }
    if let Some(new) = new {
        begin_object(out, "new", new)?;
        if let Some(table) = new.table() {
            let before = old.and_then(SchemaObject::table).map_or(&[][..], Table::columns);
            columns(out, table, style, |column| before.get((*origins.get(column)?)?))?;
        }
        out.write_all(b"}")?;
    }
    Ok(())
}

fn begin_object(out: &mut impl Write, label: &str, object: &SchemaObject) -> Result<()> {
    write!(out, ",\"{label}\":{{\"name\":")?;
    string(out, object.name())?;
    out.write_all(b",\"sql\":")?;
    string(out, object.sql())
}

/// Writes a table's key and columns. Each column states where existing rows get its value: from an old column, or from
/// a default.
fn columns<'a>(
    out: &mut impl Write,
    table: &Table,
    style: Style,
    origin: impl Fn(usize) -> Option<&'a Column>,
) -> Result<()> {
    out.write_all(b",\"key\":")?;
    let key = table.key().iter().filter_map(|column| table.columns().get(*column));
    list(out, b"[]", key, |out, column| string(out, column.name()))?;
    out.write_all(b",\"columns\":")?;
    list(out, b"[]", table.columns().iter().enumerate(), |out, (number, column)| {
        out.write_all(b"{\"name\":")?;
        string(out, column.name())?;
        out.write_all(b",\"type\":")?;
        string(out, column.declared_type())?;
        match origin(number) {
            Some(origin) => out.write_all(b",\"from\":").and_then(|()| string(out, origin.name()))?,
            None => out.write_all(b",\"default\":").and_then(|()| value(out, column.default(), style))?,
        }
        out.write_all(b"}")
    })
}

fn list<W: Write, T>(
    out: &mut W,
    &[open, close]: &[u8; 2],
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut W, T) -> Result<()>,
) -> Result<()> {
    out.write_all(&[open])?;
    for (number, item) in items.into_iter().enumerate() {
        if number > 0 {
            out.write_all(b",")?;
        }
        write(out, item)?;
    }
    out.write_all(&[close])
}

/// Writes a value. One that JSON cannot represent becomes an object, which is unambiguous because no other value does.
fn value(out: &mut impl Write, value: &Value, style: Style) -> Result<()> {
    match value {
        Value::Null => out.write_all(b"null"),
        Value::Integer(integer) if style.safe_integers && integer.unsigned_abs() > SAFE_INTEGER_MAX => {
            write!(out, "{{\"integer\":\"{integer}\"}}")
        }
        Value::Integer(integer) => write!(out, "{integer}"),
        // The shortest digits that give the same number, always with a point or an exponent.
        Value::Real(real) if real.is_finite() => write!(out, "{real:?}"),
        Value::Real(real) => write!(out, "{{\"real\":\"{}Infinity\"}}", if *real < 0.0 { "-" } else { "" }),
        Value::Text(bytes) => match str::from_utf8(bytes) {
            Ok(text) => string(out, text),
            Err(_) => hex(out, "text", bytes),
        },
        Value::Blob(bytes) => hex(out, "blob", bytes),
    }
}

fn hex(out: &mut impl Write, label: &str, bytes: &[u8]) -> Result<()> {
    let digit = |half: u8| if half < 10 { b'0' + half } else { b'a' - 10 + half };
    write!(out, "{{\"{label}\":\"")?;
    for byte in bytes {
        out.write_all(&[digit(byte >> 4), digit(byte & 0xf)])?;
    }
    out.write_all(b"\"}")
}

/// The result is printable ASCII: safe in a terminal, in any locale, and for a reader that finds a file cut off
/// anywhere.
fn string(out: &mut impl Write, mut text: &str) -> Result<()> {
    let is_special = |found: char| matches!(found, '"' | '\\') || !matches!(found, ' '..='~');
    out.write_all(b"\"")?;
    while let Some((plain, rest)) = text.find(is_special).map(|at| text.split_at(at)) {
        out.write_all(plain.as_bytes())?;
        let mut rest = rest.chars();
        match rest.next().unwrap_or_default() {
            '\n' => out.write_all(b"\\n")?,
            quoted @ ('"' | '\\') => write!(out, "\\{quoted}")?,
            other => {
                other.encode_utf16(&mut [0; 2]).iter().try_for_each(|unit| write!(out, "\\u{unit:04x}"))?
            }
        }
        text = rest.as_str();
    }
    out.write_all(text.as_bytes())?;
    out.write_all(b"\"")
}
