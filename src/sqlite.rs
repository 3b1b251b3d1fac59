//! A safe wrapper around SQLite: connections, statements, values, result codes, threading mode.
//!
//! Only one thread at a time uses a connection. Nothing here touches SQLite before the first node of the process is
//! created: a Go program configures SQLite at its start, which is impossible once SQLite is initialised.

mod bindings;
mod cascades;
pub mod codes;
mod columns;
mod conn;
mod depth;
mod effects;
pub mod extensions;
mod hooks;
mod imports;
mod interrupt;
mod invalidation;
pub mod lock;
mod long_texts;
mod memo;
pub mod memory;
mod own_statements;
mod recursion;
mod repeatable;
mod rules;
mod stack;
mod statements;
mod static_mutexes;
mod stmt;
pub mod threads;

pub use codes::SqlError;
pub use columns::Row;
pub use conn::{Conn, ConnOptions, Interrupter, set_progress_hook};
pub use effects::Boundary;
pub use interrupt::{is_step_interrupted, set_slice_hook};
pub use stack::set_stack;
pub use statements::StmtId;
pub use stmt::{Prepared, Reuse, Step};

/// A value that owns its bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Integer(i64),
    Float(f64),
    /// A text; its bytes are not checked.
    Text(Vec<u8>),
    Blob(Vec<u8>),
    Null,
}

/// A value that borrows its bytes: from a statement's row, or from what is to be bound.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueRef<'a> {
    Integer(i64),
    Float(f64),
    /// A text; its bytes are not checked, and may hold NULs.
    Text(&'a [u8]),
    Blob(&'a [u8]),
    Null,
}

impl Value {
    /// The same value, borrowed.
    pub fn view(&self) -> ValueRef<'_> {
        match self {
            Self::Integer(value) => ValueRef::Integer(*value),
            Self::Float(value) => ValueRef::Float(*value),
            Self::Text(text) => ValueRef::Text(text),
            Self::Blob(blob) => ValueRef::Blob(blob),
            Self::Null => ValueRef::Null,
        }
    }
}

impl ValueRef<'_> {
    /// A copy that owns its bytes.
    pub fn to_value(self) -> Value {
        match self {
            Self::Integer(value) => Value::Integer(value),
            Self::Float(value) => Value::Float(value),
            Self::Text(text) => Value::Text(text.to_vec()),
            Self::Blob(blob) => Value::Blob(blob.to_vec()),
            Self::Null => Value::Null,
        }
    }
}

#[cfg(test)]
mod tests;
