//! Owned versions of the types that `dqlite_formats::protocol` decodes, so that values can outlive their message.

use dqlite_formats::protocol::{Cell, DecodeError};
pub use dqlite_formats::protocol::{Role, response as answer};

/// The size in bytes of a protocol word, and of a message header.
pub const WORD: usize = 8;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub id: u64,
    pub address: String,
    pub role: Role,
}

/// An SQLite value. Dates and booleans appear as the integers or text that SQLite stores for them.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Integer(i64),
    Float(f64),
    /// Usually UTF-8, but SQLite does not enforce it.
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Value {
    /// Becomes the value of the cell, in the memory of the old one.
    pub(crate) fn assign(&mut self, cell: Cell<'_>) {
        let mut copy = |bytes: &[u8]| {
            let mut buffer = match self {
                Self::Text(old) | Self::Blob(old) => std::mem::take(old),
                Self::Null | Self::Integer(_) | Self::Float(_) => Vec::new(),
            };
            bytes.clone_into(&mut buffer);
            buffer
        };
        *self = match cell {
            Cell::Null => Self::Null,
            Cell::Integer(number) | Cell::Unixtime(number) | Cell::Boolean(number) => Self::Integer(number),
            Cell::Float(number) => Self::Float(number),
            Cell::Text(text) | Cell::Iso8601(text) => Self::Text(copy(text)),
            Cell::Blob(blob) => Self::Blob(copy(blob)),
        };
    }
}

pub fn string(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

/// What was expected in a response and what was found, in the wording of the client's other errors.
pub fn describe(error: &DecodeError) -> String {
    match error {
        DecodeError::Short { field, wanted, found } => {
            format!("{field}: expected {wanted} bytes, found {found}")
        }
        DecodeError::Range { field, max, found } => format!("{field}: expected at most {max}, found {found}"),
        DecodeError::Unterminated { field } => format!("{field}: expected a NUL"),
        DecodeError::Value { .. } => error.to_string(),
    }
}
