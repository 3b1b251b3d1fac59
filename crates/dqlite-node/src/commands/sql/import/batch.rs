//! Inserts many rows with one statement. Their values are parameters, so that the leader compiles the statement once.

use std::ops::Range;

use anyhow::Context;
use dqlite_formats::protocol::{OwnedParams, Part};

use super::stored::{Converted, Stored};
use crate::commands::sql::session::{RolledBack, Session, refusal};

/// A statement usually takes no further row once it has this size, or so many values.
const BYTES_MAX: usize = 256 << 10;
const VALUES_MAX: usize = 2000;

/// SQLite checks foreign keys at the end of a statement. So one whose rows may refer to later ones doubles, until it has
/// this size or would exceed SQLite's limit on parameters.
const GROWN_BYTES_MAX: usize = 1 << 20;
const PARAMS_MAX: usize = 32_766;
const FOREIGN_KEY_FAILURE: u64 = 787;

/// The errors that a single row can cause: SQLITE_ERROR from a function, SQLITE_CONSTRAINT and SQLITE_MISMATCH.
const ROW_FAILURES: [u64; 3] = [1, 19, 20];

/// The rows that wait for the next INSERT.
pub struct Batch {
    /// The statement up to its first row.
    insert: Vec<u8>,
    /// Further values of a statement are literals. Old C libraries take too few parameters, so C gets none.
    params_max: usize,
    /// Whether the last parameter of each column was cast. Keeping that where possible lets statements repeat.
    casts: Vec<bool>,
    /// The line number of each row.
    lines: Vec<u64>,
    /// The values of one row after another. Their bytes are in `buffer`.
    values: Vec<Stored<Range<usize>>>,
    buffer: Vec<u8>,
    bytes: usize,
    /// The size at which these rows have violated a foreign key, or 0.
    refused_bytes: usize,
    has_savepoint: bool,
}

impl Batch {
    pub fn new(session: &mut Session, insert: Vec<u8>) -> Self {
        let params_max = if session.has_extensions() { PARAMS_MAX } else { 0 };
        Self {
            insert,
            params_max,
            casts: Vec::new(),
            lines: Vec::new(),
            values: Vec::new(),
            buffer: Vec::new(),
            bytes: 0,
            refused_bytes: 0,
            has_savepoint: false,
        }
    }

    pub fn push(&mut self, session: &mut Session, line: u64, values: &[Converted<'_>]) -> anyhow::Result<()> {
        self.casts.resize(values.len(), false);
        self.lines.push(line);
        for value in values {
            self.bytes += value.map(AsRef::as_ref).bytes();
            self.values.push(value.map(|bytes| {
                let start = self.buffer.len();
                self.buffer.extend_from_slice(bytes);
                start..self.buffer.len()
            }));
        }
        let count = self.values.len();
        let is_full = self.bytes >= BYTES_MAX || count + self.casts.len() > VALUES_MAX;
        if is_full && self.bytes >= 2 * self.refused_bytes {
            self.flush(session, self.bytes < GROWN_BYTES_MAX && 2 * count <= PARAMS_MAX)?;
        }
        Ok(())
    }

    /// Inserts the last rows.
    pub fn finish(mut self, session: &mut Session) -> anyhow::Result<()> {
        self.flush(session, false)
    }

    fn flush(&mut self, session: &mut Session, may_grow: bool) -> anyhow::Result<()> {
        let (Some(&first), Some(&last)) = (self.lines.first(), self.lines.last()) else { return Ok(()) };
        // The end of the import releases the last savepoint.
        let release =
            if std::mem::replace(&mut self.has_savepoint, true) { "RELEASE dqlite_rows;" } else { "" };
        let lines = || format!("lines {first} to {last}");
        session.execute_all(format!("{release}SAVEPOINT dqlite_rows").as_bytes(), "").with_context(lines)?;
        let Err(error) = self.send(session, 0..self.lines.len()) else {
            self.clear();
            return Ok(());
        };
        let code = refusal(&error).map(|(code, _)| code).filter(|code| ROW_FAILURES.contains(&(code & 0xff)));
        // Without the transaction, each row would commit by itself.
        if code.is_none() || !session.in_transaction() {
            return Err(error.context(lines()));
        }
        if session.execute_all(b"ROLLBACK TO dqlite_rows", "").is_err() {
            return Err(error.context(RolledBack).context(lines()));
        }
        if may_grow && code == Some(FOREIGN_KEY_FAILURE) {
            self.refused_bytes = self.bytes;
            return Ok(());
        }
        // The error does not identify the row, so insert them one at a time to find it.
        let mut is_whole = true;
        for (row, line) in std::mem::take(&mut self.lines).into_iter().enumerate() {
            let Err(own) = self.send(session, row..row + 1) else { continue };
            // Alone, a row also fails if it refers to a later one.
            let is_other =
                refusal(&own).is_some_and(|(own, _)| own == FOREIGN_KEY_FAILURE && Some(own) != code);
            if !is_other {
                return Err(own.context(format!("line {line}")));
            }
            is_whole = false;
        }
        self.clear();
        if is_whole { Ok(()) } else { Err(error.context(lines())) }
    }

    fn clear(&mut self) {
        self.lines.clear();
        self.values.clear();
        self.buffer.clear();
        (self.bytes, self.refused_bytes) = (0, 0);
    }

    fn send(&mut self, session: &mut Session, rows: Range<usize>) -> anyhow::Result<()> {
        let width = self.casts.len();
        let mut sql = self.insert.clone();
        let mut params = Vec::with_capacity(self.params_max.min(rows.len() * width));
        for row in rows {
            let mut opening = b'(';
            for (value, is_cast) in self.values.iter().skip(row * width).zip(&mut self.casts) {
                let value = value.map(|place| self.buffer.part(place.clone()));
                sql.push(std::mem::replace(&mut opening, b','));
                if params.len() == self.params_max {
                    sql.extend(value.literal());
                    continue;
                }
                // A column's affinity would do the same, but a view has none.
                *is_cast = value.needs_cast().unwrap_or(*is_cast);
                sql.extend_from_slice(if *is_cast { b"CAST(? AS NUMERIC)" } else { b"?" });
                params.push(value.param());
            }
            sql.extend_from_slice(b"),");
        }
        sql.pop();
        if params.is_empty() {
            session.execute(sql)
        } else {
            session.insert(&sql, OwnedParams::new(&params).view())
        }
    }
}
