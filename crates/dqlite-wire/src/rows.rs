//! The rows of a result, read as they come.

use std::ops::ControlFlow;

use dqlite_formats::protocol::rows::{DONE, decode_columns, decode_row};
use dqlite_formats::protocol::value::CUT_TEXT;
use dqlite_formats::protocol::{Cell, DecodeError, Part, Reader, RowsEnd};

use crate::codec::{Value, WORD, answer, describe, string};
use crate::connection::{Connection, Message};
use crate::error::Error;

/// The highest column limit with which SQLite can be built.
const COLUMNS_MAX: u64 = 32767;

/// A result. If it is dropped before its last row, the server stops the statement.
pub struct Rows<'a> {
    connection: &'a mut Connection,
    columns: Vec<String>,
    body: Vec<u8>,
    /// The offset of the next row in `body`.
    at: usize,
    done: bool,
    has_guessed: bool,
    cut_column: Option<usize>,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(connection: &'a mut Connection, message: Message) -> Result<Self, Error> {
        let mut rows = Self {
            connection,
            columns: Vec::new(),
            body: Vec::new(),
            at: 0,
            done: false,
            has_guessed: false,
            cut_column: None,
        };
        rows.load(message)?;
        Ok(rows)
    }

    /// The column names, which are empty for a statement that returns no rows.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Whether any row so far had an ambiguous value. The C library sends NULL as empty text in date columns, which
    /// this client reads as NULL, and as 0 in boolean columns.
    pub fn has_guessed(&self) -> bool {
        self.has_guessed
    }

    /// The first column of the latest row whose text the protocol truncated at an embedded NUL. The C library does
    /// not report this.
    pub fn cut_column(&self) -> Option<usize> {
        self.cut_column
    }

    /// The next row.
    pub fn next_row(&mut self) -> Result<Option<Vec<Value>>, Error> {
        let mut row = Vec::new();
        Ok(self.read_row(&mut row)?.then_some(row))
    }

    /// Replaces `row` with the next one, and reuses its memory. Returns false after the last.
    pub fn read_row(&mut self, row: &mut Vec<Value>) -> Result<bool, Error> {
        while !self.done {
            row.resize(self.columns.len(), Value::Null);
            let mut reader = Reader::new(self.body.part(self.at..));
            let guesses = !self.connection.has_exact_nulls();
            let mut column = 0;
            let mut cut_column = None;
            let take = |code: u8, cell: Cell<'_>| {
                if code == CUT_TEXT && cut_column.is_none() {
                    cut_column = Some(column);
                }
                self.has_guessed |= guesses && matches!(cell, Cell::Iso8601([]) | Cell::Boolean(0));
                if let Some(value) = row.get_mut(column) {
                    value.assign(if guesses && matches!(cell, Cell::Iso8601([])) {
                        Cell::Null
                    } else {
                        cell
                    });
                }
                column += 1;
            };
            match decode_row(&mut reader, self.columns.len(), take) {
                Ok(ControlFlow::Continue(())) => {
                    self.cut_column = cut_column;
                    self.at = self.body.len() - reader.rest().len();
                    return Ok(true);
                }
                Ok(ControlFlow::Break(RowsEnd::Part)) => {
                    let message = self.connection.receive_or_interrupt(answer::ROWS);
                    let message = message.inspect_err(|_| self.done = true)?;
                    self.load(message)?;
                }
                Ok(ControlFlow::Break(RowsEnd::Done)) => self.done = true,
                Err(error) => return Err(self.fail(&error)),
            }
        }
        Ok(false)
    }

    fn load(&mut self, message: Message) -> Result<(), Error> {
        let mut reader = Reader::new(&message.body);
        let columns = decode_columns(&mut reader, COLUMNS_MAX).map_err(|error| self.fail(&error))?;
        // Each message repeats the names.
        if !self.columns.iter().map(String::as_bytes).eq(columns.iter().copied()) {
            self.columns = columns.into_iter().map(string).collect();
        }
        self.at = message.body.len() - reader.rest().len();
        self.body = message.body;
        Ok(())
    }

    fn fail(&mut self, error: &DecodeError) -> Error {
        self.done = true;
        self.connection.malformed(describe(error))
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        if !self.done && !self.is_at_the_end() {
            self.connection.leave_unread();
        }
    }
}

impl Rows<'_> {
    /// Whether the buffered message is the last one of the result.
    fn is_at_the_end(&self) -> bool {
        self.body.last_chunk::<WORD>().is_some_and(|word| u64::from_le_bytes(*word) == DONE)
    }
}
