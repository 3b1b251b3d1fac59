//! Derives the changed rows of a SQLite database from its changed pages, without a trigger or a hook.
//!
//! A [`Decoder`] reads the database once. For each commit it then takes the states before and after, as
//! [`PageSource`]s, and the numbers of the written pages. It reads only those pages and their ancestors, and passes
//! each [`Change`] on as it finds it. It keeps 12 bytes a page, and the two versions of one row.
//!
//! ```text
//! let mut decoder = Decoder::new(&before, &[])?;
//! decoder.decode(&before, &after, written, &mut |change| Ok(println!("{change:?}")))?;
//! ```
//!
//! Applying the changes in order to the rows of the old state gives those of the new one. They come in this order:
//!
//! 1. the rows of dropped tables, as deletions;
//! 2. dropped, altered and created objects of the schema;
//! 3. for each table its deletions, updates and insertions.
//!
//! Virtual tables have no rows here, but their shadow tables do. SQLite's own `sqlite_*` tables are left out.
//!
//! There is no I/O in this crate. SQLite parses the definitions of tables and computes virtual columns, in memory. It
//! does so recursively, so a thread that decodes schemas of untrusted clients needs a large stack.

#![forbid(unsafe_code)]

mod catalog;
mod cursor;
mod decoder;
mod diff;
mod order;
mod owners;
mod pairing;
mod record;
mod scratch;
mod state;
mod table;

use std::{fmt, io};

pub use catalog::SchemaObject;
pub use decoder::Decoder;
pub use record::Value;
pub use state::{FileImage, PageSource};
pub use table::{Column, Table};

/// One difference between two states of a database.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    Row(RowChange<'a>),
    Schema(SchemaChange<'a>),
}

/// An insertion, an update or a deletion. A row whose rowid or primary key changes is deleted and inserted.
#[derive(Clone, Copy, Debug)]
pub struct RowChange<'a> {
    /// The table as it is after the commit, unless it was dropped.
    pub table: &'a Table,
    /// `None` in a WITHOUT ROWID table.
    pub rowid: Option<i64>,
    /// A value for each of the table's columns; `None` for an insertion.
    pub old: Option<&'a [Value]>,
    /// A value for each of the table's columns; `None` for a deletion.
    pub new: Option<&'a [Value]>,
}

/// A table, index, view or trigger that was created, altered or dropped. An altered table keeps its rows.
#[derive(Clone, Copy, Debug)]
pub struct SchemaChange<'a> {
    pub old: Option<&'a SchemaObject>,
    pub new: Option<&'a SchemaObject>,
    /// For each column of an altered table, the old column whose values it takes. The others take their default.
    pub origins: &'a [Option<usize>],
}

/// Takes the changes. An error ends the decoding.
pub type Sink<'a> = dyn FnMut(Change<'_>) -> io::Result<()> + 'a;

/// Why the changes of a commit are incomplete.
#[derive(Debug)]
pub enum Error {
    /// The page, what was expected there, and what was found.
    Damaged(String),
    /// SQLite cannot parse a table's definition: it is damaged, or needs a newer release.
    Definition { table: String, reason: String },
    /// An error of a [`PageSource`].
    Read(io::Error),
    /// An error of the [`Sink`].
    Sink(io::Error),
    /// The decoder was used again after an error.
    Failed,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(damage) => write!(f, "the database is damaged: {damage}"),
            Self::Definition { table, reason } => {
                write!(f, "SQLite {} cannot read the definition of {table}: {reason}", rusqlite::version())
            }
            Self::Read(error) => write!(f, "cannot read a page: {error}"),
            Self::Sink(error) => write!(f, "cannot pass on a change: {error}"),
            Self::Failed => write!(f, "the decoder has failed before"),
        }
    }
}

impl std::error::Error for Error {}

type Result<T> = std::result::Result<T, Error>;

fn damaged(page: u32, expected: &str, found: impl fmt::Display) -> Error {
    Error::Damaged(dqlite_formats::btree::unlike(page, expected, found))
}
