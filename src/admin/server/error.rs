//! Failures of a managed server, with the kinds on which programs act.

use std::fmt;

/// The kind of a failure. The numbers are those of `dqlite_server_errcode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerErrorKind {
    Failed = 1,
    /// The leader was found, but did not add the server.
    NotAdded = 2,
    /// The server was removed from its cluster.
    Removed = 3,
}

/// A failure of a managed server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    pub kind: ServerErrorKind,
    pub text: String,
}

impl From<String> for ServerError {
    fn from(text: String) -> Self {
        Self { kind: ServerErrorKind::Failed, text }
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ServerError {}
