//! The value that a field is stored as.

use dqlite_formats::protocol::Param;

use crate::commands::sql::float;
use crate::commands::sql::literal::{self, sql};

#[derive(Debug, PartialEq)]
pub enum Stored {
    Null,
    Integer(i64),
    /// A number that must keep all its bits.
    Float(f64),
    /// A fraction that the leader's SQLite reads, so that it equals the same literal in a query.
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

    /// Roughly its size in a request.
    pub fn bytes(&self) -> usize {
        size_of::<u64>() + if let Self::Text(bytes) | Self::Blob(bytes) = self { bytes.len() } else { 0 }
    }

    /// The value as SQL.
    pub fn literal(&self) -> Vec<u8> {
        match self {
            Self::Null => sql!("NULL"),
            Self::Integer(number) => number.to_string().into(),
            // Every SQLite reads these exactly. Its time for an expression grows with the others in the statement.
            Self::Float(number) if number.fract() == 0.0 && number.abs() < 1e15 => {
                format!("{number:.1}").into()
            }
            Self::Float(number) if number.is_finite() => float::binary_expression(*number).into(),
            Self::Float(number) => sql!(if *number < 0.0 { "-9e999" } else { "9e999" }),
            Self::Decimal(number) => sql!(number),
            Self::Text(text) => literal::text(text),
            Self::Blob(bytes) => sql!("x'", literal::hex(bytes), "'"),
        }
    }

    /// The value for a message.
    pub fn shown(&self) -> String {
        match self {
            Self::Float(number) if number.is_finite() => format!("{number:?}"),
            other => String::from_utf8_lossy(&other.literal()).into_owned(),
        }
    }
}
