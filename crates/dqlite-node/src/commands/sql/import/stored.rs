//! The value that a field is stored as.

use std::borrow::Cow;

use dqlite_formats::protocol::Param;

use crate::commands::sql::float;
use crate::commands::sql::literal::{self, sql};

/// A value that borrows the text of its field, unless that was rewritten.
pub type Converted<'a> = Stored<Cow<'a, [u8]>>;

/// `B` holds the bytes of a value, or says where they are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stored<B> {
    Null,
    Integer(i64),
    /// A number that must keep all its bits.
    Float(f64),
    /// A fraction that the leader's SQLite reads, so that it equals the same literal in a query.
    Decimal(B),
    Text(B),
    Blob(B),
}

impl<B> Stored<B> {
    /// The same value, with its bytes held in another way.
    pub fn map<'a, C>(&'a self, convert: impl FnOnce(&'a B) -> C) -> Stored<C> {
        match self {
            Self::Null => Stored::Null,
            Self::Integer(number) => Stored::Integer(*number),
            Self::Float(number) => Stored::Float(*number),
            Self::Decimal(number) => Stored::Decimal(convert(number)),
            Self::Text(text) => Stored::Text(convert(text)),
            Self::Blob(bytes) => Stored::Blob(convert(bytes)),
        }
    }
}

impl<'a> Stored<&'a [u8]> {
    pub fn param(self) -> Param<'a> {
        match self {
            Self::Null => Param::Null,
            Self::Integer(number) => Param::Integer(number),
            Self::Float(number) => Param::Float(number),
            Self::Decimal(text) | Self::Text(text) => Param::Text(text),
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
