//! Formats of the files in the data directory, and the recovery decisions made at startup. This module does no I/O.
//!
//! Error messages begin with the C library's message, which programs and operators know. The expected value, the actual
//! value and any advice follow. In comments, "C" is short for the C library.

pub mod lz4;
pub mod metadata;
pub mod names;
pub mod outvoted;
pub mod page_file;
pub mod page_table;
pub mod recovery;
pub mod salvage;
pub mod segment;
pub mod snapshot;
pub mod verdict;

use std::fmt;

/// C's classes of defects; auto-recovery exists for [`Class::Corrupt`] alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Impossible content: a wrong checksum, a wrong count.
    Corrupt,
    /// The input ends too early.
    Io,
    /// Content of an unknown kind.
    Malformed,
}

/// A defect of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatError {
    pub class: Class,
    /// The message. It begins with the C library's message, if there is one for this defect.
    pub text: String,
}

impl FormatError {
    /// Creates a defect of this class.
    pub fn new(class: Class, text: impl Into<String>) -> Self {
        Self { class, text: text.into() }
    }

    /// Prepends `prefix` to the message.
    #[must_use]
    pub fn within(mut self, prefix: &str) -> Self {
        self.text.insert_str(0, prefix);
        self
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for FormatError {}
