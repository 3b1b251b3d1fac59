//! The errors of the API of `dqlite-embed`. The server gives them their kinds.

use std::fmt::{self, Display, Formatter};

use crate::directory::Removed;

/// The cause of an [`Error`], for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An option, the configuration file or a certificate is invalid, or does not fit the node in the directory.
    InvalidOption,
    /// No database can have this name.
    InvalidName,
    /// The data directory cannot be used, for example because it has other files or another owner.
    Directory,
    /// The address is in use, or is not one of this machine.
    Listen,
    /// The node was removed from its cluster. It can join again with an empty directory.
    Removed,
    /// The time limit has passed. The message says what was awaited.
    TimedOut,
    /// The start was cancelled through its `Cancellation`.
    Cancelled,
    /// The node does not answer now, as during a takeover.
    Unavailable,
    /// The node could not load its data, join its cluster, go on or stop cleanly.
    Failed,
}

/// A failure of a node. Its message is for people.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

impl Error {
    /// What has failed.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    #[doc(hidden)]
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self { kind, message: format!("{message:#}") }
    }

    /// An error of the server. `kind` applies unless it has one already.
    #[doc(hidden)]
    pub fn of(error: &anyhow::Error, kind: ErrorKind) -> Self {
        Self::new(kind_of(error).unwrap_or(kind), error)
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

pub trait Classify {
    /// Gives an error a kind unless it has one, and keeps its text.
    fn classify(self, kind: ErrorKind) -> Self;
}

impl<T> Classify for anyhow::Result<T> {
    fn classify(self, kind: ErrorKind) -> Self {
        self.map_err(|error| if kind_of(&error).is_some() { error } else { Error::new(kind, error).into() })
    }
}

fn kind_of(error: &anyhow::Error) -> Option<ErrorKind> {
    error.downcast_ref().map(Error::kind).or(error.is::<Removed>().then_some(ErrorKind::Removed))
}
