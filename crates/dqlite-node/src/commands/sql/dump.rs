//! `.tables`, `.schema` and `.dump`. A dump matches the output of SQLite 3.40's shell, which every release can load.
//!
//! It differs only where that shell loses data: text after a NUL, the indexes and triggers of a table selected by a
//! pattern, and the last digits of floats.

use std::io::{BufWriter, Write};

use anyhow::{Context, bail, ensure};
use dqlite_wire::Value;

use super::float;
use super::literal::{self, sql};
use super::session::Session;
use super::state::tokens;
use crate::sqlite::is_complete_sql;

/// The first two statements of a dump.
pub const FOREIGN_KEYS_OFF: &str = "PRAGMA foreign_keys=OFF;";
pub const BEGIN: &str = "BEGIN TRANSACTION;";

/// The schema with the session's temporary objects.
const WHOLE_SCHEMA: &str = "(SELECT *, 0 AS is_temp, rowid AS number FROM main.sqlite_master \
                            UNION ALL SELECT *, 1, rowid FROM sqlite_temp_master)";

/// The query for the tables and views.
pub fn tables_query(patterns: &[String]) -> Vec<u8> {
    sql!(
        format!("SELECT name, type FROM {WHOLE_SCHEMA} WHERE type IN ('table', 'view') "),
        "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND ",
        matches_any("name", patterns),
        " ORDER BY name"
    )
}

/// Writes the statements that made the schema, in their order.
pub fn write_schema(session: &mut Session, patterns: &[String], out: &mut dyn Write) -> anyhow::Result<()> {
    let query = sql!(
        format!("SELECT sql, is_temp FROM {WHOLE_SCHEMA} WHERE sql NOT NULL "),
        "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND (",
        matches_any("tbl_name", patterns),
        " OR ",
        matches_any("name", patterns),
        ") ORDER BY is_temp, number"
    );
    for row in session.select(query)? {
        let [Value::Text(sql), is_temp] = row.as_slice() else {
            bail!("expected a statement, found {row:?}")
        };
        let comment = if *is_temp == Value::Integer(1) { " -- temporary" } else { "" };
        out.write_all(&sql!(sql, terminator(sql), comment, "\n"))?;
    }
    Ok(())
}

/// Writes the database as of one moment. If that fails, the text ends inside its transaction and loads nothing.
pub fn write_dump(session: &mut Session, patterns: &[String], out: &mut dyn Write) -> anyhow::Result<()> {
    let mut out = BufWriter::with_capacity(1 << 16, out);
    session.atomically("BEGIN", |session| write_objects(session, patterns, &mut out))?;
    writeln!(out, "COMMIT;")?;
    Ok(out.flush()?)
}

/// A row of the schema table.
struct Object {
    kind: Vec<u8>,
    name: Vec<u8>,
    sql: Vec<u8>,
}

fn write_objects(session: &mut Session, patterns: &[String], out: &mut dyn Write) -> anyhow::Result<()> {
    // A name without `%` that matches nothing is misspelt.
    for name in patterns.iter().filter(|pattern| !pattern.contains('%')) {
        ensure!(
            !objects(session, std::slice::from_ref(name))?.is_empty(),
            "nothing was dumped: the database has no table or view {name}; .tables lists those that it has"
        );
    }
    let objects = objects(session, patterns)?;
    let encoding = match session.select("PRAGMA encoding")?.concat().as_slice() {
        [Value::Text(name)] => encoding_rs::Encoding::for_label(name).unwrap_or(encoding_rs::UTF_8),
        other => bail!("expected an encoding, found {other:?}"),
    };
    let is_counted =
        |object: &Object| tokens(&String::from_utf8_lossy(&object.sql)).any(|it| it == "AUTOINCREMENT");
    writeln!(out, "{FOREIGN_KEYS_OFF}\n{BEGIN}")?;
    let mut writes_schema = false;
    for Object { kind, name, sql } in &objects {
        if kind != b"table" {
            // SQLite stores an index's SQL up to the semicolon, so an added line feed would accumulate with each dump
            // and load.
            let has_dashes = kind != b"index" && sql.windows(2).any(|pair| pair == b"--");
            let end = if has_dashes && terminator(sql) == ";" { "\n;" } else { terminator(sql) };
            out.write_all(&sql!(sql, end, "\n"))?;
            continue;
        }
        if sql.starts_with(b"CREATE VIRTUAL TABLE") {
            // Insert into the schema directly. The rows are in the shadow tables, which CREATE would itself create and
            // fill.
            if !std::mem::replace(&mut writes_schema, true) {
                writeln!(out, "PRAGMA writable_schema=ON;")?;
            }
            let start = "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)";
            let name = literal::text(name);
            out.write_all(&sql!(
                start,
                "VALUES('table',",
                name,
                ",",
                name,
                ",0,",
                literal::text(sql),
                ");\n"
            ))?;
            continue;
        }
        let create = match (name.as_slice(), sql.strip_prefix(b"CREATE TABLE ")) {
            // `sqlite_sequence` outlives the last AUTOINCREMENT table, but cannot be created without one.
            (b"sqlite_sequence", _) if objects.iter().any(is_counted) => sql!("DELETE FROM sqlite_sequence;"),
            (b"sqlite_stat1" | b"sqlite_stat4", _) => sql!("ANALYZE sqlite_schema;"),
            _ if name.starts_with(b"sqlite_") => continue,
            (_, Some(rest @ [b'\'' | b'"', ..])) => {
                sql!("CREATE TABLE IF NOT EXISTS ", rest, terminator(sql))
            }
            _ => sql!(sql, terminator(sql)),
        };
        out.write_all(&sql!(create, "\n"))?;
        write_rows(session, name, encoding, out)
            .with_context(|| format!("table {}", String::from_utf8_lossy(name)))?;
    }
    if writes_schema {
        writeln!(out, "PRAGMA writable_schema=OFF;")?;
    }
    Ok(())
}

/// The objects to dump. Tables come first, so that loading their rows fires no trigger. Selecting a virtual table
/// includes its shadow tables.
fn objects(session: &mut Session, patterns: &[String]) -> anyhow::Result<Vec<Object>> {
    let query = sql!(
        "SELECT type, name, sql FROM main.sqlite_master AS o WHERE sql NOT NULL AND (",
        matches_any("tbl_name", patterns),
        " OR EXISTS (SELECT * FROM main.sqlite_master WHERE sql LIKE 'CREATE VIRTUAL TABLE%' AND ",
        "substr(o.tbl_name, 1, length(name) + 1) = name || '_' AND ",
        matches_any("name", patterns),
        ")) ORDER BY type <> 'table', name = 'sqlite_sequence', rowid"
    );
    let object = |row: Vec<Value>| match <[Value; 3]>::try_from(row) {
        Ok([Value::Text(kind), Value::Text(name), Value::Text(sql)]) => Ok(Object { kind, name, sql }),
        other => bail!("expected a row of the schema, found {other:?}"),
    };
    session.select(query)?.into_iter().map(object).collect()
}

fn write_rows(
    session: &mut Session,
    table: &[u8],
    encoding: &'static encoding_rs::Encoding,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    // `table_info` omits generated columns.
    let columns = session.select(sql!("PRAGMA main.table_info(", literal::name(table), ")"))?;
    let columns = columns.iter().map(|column| match column.get(1) {
        Some(Value::Text(name)) => Ok(literal::name(name)),
        other => bail!("expected the name of a column, found {other:?}"),
    });
    let columns = columns.collect::<anyhow::Result<Vec<_>>>()?;
    let select =
        |values: &[Vec<u8>]| sql!("SELECT ", values.join(&b','), " FROM main.", literal::name(table));
    let start = sql!("INSERT INTO ", literal::short_name(table), " VALUES(");
    let mut inserts = Inserts { start, written: 0, out };
    // Tags double the leader's work. With a leader of this library, they are needed only once a text has a NUL.
    if session.has_extensions() && inserts.write(session, &select(&columns), &append_literal)? {
        return Ok(());
    }
    let columns: Vec<_> = columns.iter().map(|column| tagged(column)).collect();
    let is_whole =
        inserts.write(session, &select(&columns), &|line, value| append_untagged(line, value, encoding))?;
    ensure!(is_whole, "expected a tagged text, found one with a NUL");
    Ok(())
}

/// Appends the literal for a value of a result.
type Append<'a> = dyn Fn(&mut Vec<u8>, &Value) -> anyhow::Result<()> + 'a;

/// The INSERTs for one table. All its queries read the same columns in one transaction, and so find the same rows in
/// the same order.
struct Inserts<'a> {
    /// The statement up to its first value.
    start: Vec<u8>,
    written: u64,
    out: &'a mut dyn Write,
}

impl Inserts<'_> {
    /// Writes the rows that are not written yet, up to the first one with a truncated text. Returns whether it has
    /// written all.
    fn write(&mut self, session: &mut Session, query: &[u8], append: &Append<'_>) -> anyhow::Result<bool> {
        let mut is_whole = true;
        let mut seen = 0;
        let mut row = Vec::new();
        let mut line = Vec::new();
        session.run(query, &mut |rows| {
            // The result is read to its end, since an interrupt may roll back the user's transaction.
            while rows.read_row(&mut row)? {
                seen += 1;
                is_whole &= rows.cut_column().is_none();
                if !is_whole || seen <= self.written {
                    continue;
                }
                line.clone_from(&self.start);
                for value in &row {
                    append(&mut line, value)?;
                    line.push(b',');
                }
                line.pop();
                line.extend_from_slice(b");\n");
                self.out.write_all(&line)?;
                self.written += 1;
            }
            Ok(())
        })?;
        Ok(is_whole)
    }
}

/// An SQL expression that fetches a column without loss. The protocol truncates text at a NUL, and may be unable to
/// send NULL for some declared types. Text gets a prefix: `t` if it is plain, or `h` if it is hex-encoded.
fn tagged(column: &[u8]) -> Vec<u8> {
    let expression = "CASE typeof(?) WHEN 'text' THEN CASE WHEN instr(?, char(0)) THEN 'h' || hex(?) ELSE 't' || ? END \
        ELSE ? END";
    expression.split('?').map(str::as_bytes).collect::<Vec<_>>().join(column)
}

/// Appends the literal for a value of [`tagged`].
fn append_untagged(
    line: &mut Vec<u8>,
    value: &Value,
    encoding: &'static encoding_rs::Encoding,
) -> anyhow::Result<()> {
    let Value::Text(text) = value else { return append_literal(line, value) };
    match text.split_first() {
        Some((b't', text)) => literal::append_one_line_text(line, text),
        Some((b'h', digits)) => {
            let mut bytes = literal::from_hex(digits).context("expected a text in hexadecimal digits")?;
            if encoding != encoding_rs::UTF_8 {
                bytes = encoding.decode_without_bom_handling(&bytes).0.into_owned().into();
            }
            write!(line, "CAST(X'{}' AS TEXT)", literal::hex(&bytes))?;
        }
        _ => bail!("expected a tagged text"),
    }
    Ok(())
}

/// Appends the literal for a value that is no text with a NUL.
fn append_literal(line: &mut Vec<u8>, value: &Value) -> anyhow::Result<()> {
    match value {
        Value::Null => line.extend_from_slice(b"NULL"),
        Value::Integer(number) => write!(line, "{number}")?,
        Value::Float(number) => line.extend_from_slice(float::literal(*number).as_bytes()),
        Value::Blob(bytes) => write!(line, "X'{}'", literal::hex(bytes))?,
        Value::Text(text) => literal::append_one_line_text(line, text),
    }
    Ok(())
}

/// The text that terminates a stored statement, even one that ends inside a comment.
fn terminator(sql: &[u8]) -> &'static str {
    let sql = String::from_utf8_lossy(sql);
    [";", "\n;", "*/;"].into_iter().find(|end| is_complete_sql(&format!("{sql}{end}"))).unwrap_or(";")
}

/// A condition that holds if the column is LIKE one of the patterns, or if there are none.
fn matches_any(column: &str, patterns: &[String]) -> Vec<u8> {
    let like = |pattern: &String| sql!(column, " LIKE ", literal::text(pattern.as_bytes()), " ESCAPE '\\'");
    let conditions: Vec<Vec<u8>> = patterns.iter().map(like).collect();
    if conditions.is_empty() { sql!("1") } else { sql!("(", conditions.join(&b" OR "[..]), ")") }
}
