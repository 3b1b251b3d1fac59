//! The b-trees of SQLite's file format: a check of their structure, a copy with another page size, and the parser of
//! single pages that both use.
//!
//! Nothing parses SQL, evaluates an expression or compares keys. So check and copy work with any schema, collation and
//! function, in time linear in the size of the database. There is no I/O here: the caller reads and writes pages.

mod build;
pub mod header;
mod layout;
mod node;
mod page;
mod record;
mod repack;
mod walk;

use std::sync::Arc;

pub use layout::Layout;
pub use node::{Cell, DEPTH_MAX, Node, Payload};
pub use page::next_varint;
pub use record::value_bytes;
pub use repack::repack;
pub use walk::{check, has_wrong_root};

/// A result, or the first damage: the page, what was expected there, and what was found.
pub type Checked<T> = Result<T, String>;

/// Takes a page's number and its image. Pages come in any order, each once.
pub type WritePage<'a> = dyn FnMut(u32, &[u8]) -> Checked<()> + 'a;

/// The pages of a database.
#[derive(Clone, Copy)]
pub struct Pages<'a> {
    pub count: u32,
    /// The page size in bytes.
    pub size: u32,
    /// Reads the page with a number from 1 to `count`.
    pub read: &'a dyn Fn(u32) -> Checked<Arc<[u8]>>,
}

/// Formats the message for a damaged page.
pub fn unlike(page: u32, expected: &str, found: impl std::fmt::Display) -> String {
    format!("page {page}: expected {expected}, found {found}")
}
