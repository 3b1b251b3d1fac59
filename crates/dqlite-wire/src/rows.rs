//! The rows of a result, read as they come.

use dqlite_protocol::rows::{DONE, PART};
use dqlite_protocol::value;

use crate::codec::{Decoded, Decoder, Value, WORD, answer};
use crate::connection::{Connection, Message};
use crate::error::Error;

/// Limit for columns: SQLite can be built with as many.
const COLUMNS_MAX: usize = 32767;

/// A result. If it is dropped before its last row, the server stops the statement.
pub struct Rows<'a> {
    connection: &'a mut Connection,
    columns: Vec<String>,
    body: Vec<u8>,
    /// The next row in `body`.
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

    /// The names of the columns; none for a statement that gives no rows.
    #[must_use]
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Whether a row so far had a value that the server may not tell from another one. The C library sends NULL as an
    /// empty text in columns of dates, which is taken for NULL, and as 0 in columns of booleans.
    #[must_use]
    pub fn has_guessed(&self) -> bool {
        self.has_guessed
    }

    /// The first column of the latest row whose text goes on behind a NUL, at which the protocol ends it. The C library
    /// and earlier releases do not tell.
    #[must_use]
    pub fn cut_column(&self) -> Option<usize> {
        self.cut_column
    }

    /// The next row.
    pub fn next_row(&mut self) -> Result<Option<Vec<Value>>, Error> {
        while !self.done {
            let mut decoder = Decoder::new(self.body.get(self.at..).unwrap_or_default());
            let has_guessed = (!self.connection.has_exact_nulls()).then_some(&mut self.has_guessed);
            match next(&mut decoder, self.columns.len(), has_guessed) {
                Ok(Next::Row(row, cut_column)) => {
                    self.cut_column = cut_column;
                    self.at = self.body.len() - decoder.rest().len();
                    return Ok(Some(row));
                }
                Ok(Next::Part) => {
                    let message = self.connection.receive_or_interrupt(answer::ROWS);
                    let message = message.inspect_err(|_| self.done = true)?;
                    self.load(message)?;
                }
                Ok(Next::Done) => self.done = true,
                Err(text) => return Err(self.fail(text)),
            }
        }
        Ok(None)
    }

    fn load(&mut self, message: Message) -> Result<(), Error> {
        let mut decoder = Decoder::new(&message.body);
        match names(&mut decoder) {
            Ok(columns) => {
                self.at = message.body.len() - decoder.rest().len();
                (self.columns, self.body) = (columns, message.body);
                Ok(())
            }
            Err(text) => Err(self.fail(text)),
        }
    }

    fn fail(&mut self, text: String) -> Error {
        self.done = true;
        self.connection.malformed(text)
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
    /// Whether nothing follows the message that is here.
    fn is_at_the_end(&self) -> bool {
        self.body.last_chunk::<WORD>().is_some_and(|word| u64::from_le_bytes(*word) == DONE)
    }
}

enum Next {
    /// The values, and the first column that is cut.
    Row(Vec<Value>, Option<usize>),
    Part,
    Done,
}

fn names(decoder: &mut Decoder<'_>) -> Decoded<Vec<String>> {
    let count = decoder.count("columns", WORD)?;
    if count > COLUMNS_MAX {
        return Err(format!("columns: at most {COLUMNS_MAX} expected, found {count}"));
    }
    (0..count).map(|_| decoder.string("column")).collect()
}

/// `has_guessed` is `None` where NULL is sent as such.
fn next(decoder: &mut Decoder<'_>, columns: usize, mut has_guessed: Option<&mut bool>) -> Decoded<Next> {
    // No type is 14 or 15, so no row begins with these words.
    let first = decoder.rest().first_chunk::<WORD>().map(|word| u64::from_le_bytes(*word));
    match first {
        Some(PART) => return Ok(Next::Part),
        Some(DONE) => return Ok(Next::Done),
        _ if columns == 0 => return Err("the end of the rows expected: there are no columns".to_owned()),
        _ => {}
    }
    let header = decoder.take("types of a row", columns.div_ceil(2).next_multiple_of(WORD))?;
    let kinds = header.iter().flat_map(|byte| [byte & 0xf, byte >> 4]).take(columns);
    let cut_column = kinds.clone().position(|kind| kind == value::CUT_TEXT);
    let value = |kind| {
        let found = decoder.value(if kind == value::CUT_TEXT { value::TEXT } else { kind })?;
        let Some(has_guessed) = has_guessed.as_deref_mut() else { return Ok(found) };
        let is_empty_date = kind == value::ISO8601 && found == Value::Text(Vec::new());
        *has_guessed |= is_empty_date || kind == value::BOOLEAN && found == Value::Integer(0);
        Ok(if is_empty_date { Value::Null } else { found })
    };
    kinds.map(value).collect::<Decoded<Vec<Value>>>().map(|row| Next::Row(row, cut_column))
}
