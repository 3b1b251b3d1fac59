//! The value that a field is stored as.

use dqlite_formats::protocol::Param;

use crate::commands::sql::literal;

#[derive(Debug, PartialEq)]
pub enum Stored {
    Null,
    Integer(i64),
    /// A number that must keep all its bits.
    Float(f64),
    /// A number that the leader's SQLite reads, so that it equals the same literal in a query.
    Decimal(String),
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Stored {
    pub fn param(&self) -> Param<'_> {
        match self {
            Self::Null => Param::Null,
            Self::Integer(number) => Param::Integer(*number),
            Self::Float(number) => Param::Float(*number),
            Self::Decimal(number) => Param::Text(number.as_bytes()),
            Self::Text(text) => Param::Text(text),
            Self::Blob(bytes) => Param::Blob(bytes),
        }
    }

    /// Whether the parameter must be cast to a number, or must not. `None` if a cast changes nothing.
    pub fn needs_cast(&self) -> Option<bool> {
        match self {
            Self::Null | Self::Integer(_) | Self::Float(_) => None,
            Self::Decimal(_) => Some(true),
            Self::Text(_) | Self::Blob(_) => Some(false),
        }
    }

    /// The size of a text or a blob.
    pub fn bytes(&self) -> usize {
        if let Self::Text(bytes) | Self::Blob(bytes) = self { bytes.len() } else { 0 }
    }

    /// The value as SQL, for a message.
    pub fn shown(&self) -> String {
        match self {
            Self::Null => "NULL".to_owned(),
            Self::Integer(number) => number.to_string(),
            Self::Float(number) => format!("{number:?}"),
            Self::Decimal(number) => number.clone(),
            Self::Text(text) => String::from_utf8_lossy(&literal::text(text)).into_owned(),
            Self::Blob(bytes) => format!("x'{}'", literal::hex(bytes)),
        }
    }
}
