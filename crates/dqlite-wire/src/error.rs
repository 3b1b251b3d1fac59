//! What can go wrong between a client and a server.

use std::{fmt, io};

pub use dqlite_formats::protocol::code;

/// Why a request failed.
#[derive(Debug)]
pub enum Error {
    /// The server refused it.
    Refused { code: u64, text: String },
    /// There is no connection, or it broke.
    Io { address: String, error: io::Error },
    /// The server expects TLS, but this connection is plaintext. `to_secure` tells the user how to enable TLS.
    WithoutTls { address: String, to_secure: String },
    /// The server sent something that no dqlite server sends.
    Malformed { address: String, text: String },
    /// The request cannot be sent.
    Invalid(String),
    /// No leader was found. Holds each server's answer or error.
    NoLeader(Vec<String>),
}

impl Error {
    /// Whether the server refused the request because it is not the leader, so that another server may accept it.
    pub fn is_not_leader(&self) -> bool {
        matches!(self, Self::Refused { code: code::NOT_LEADER, .. })
    }

    /// Whether the refusal is permanent: retrying helps only with a different certificate, or as a different user.
    pub fn is_refusal_for_good(&self) -> bool {
        match self {
            Self::WithoutTls { .. } | Self::Refused { code: code::NOT_AUTHORIZED, .. } => true,
            Self::Io { error, .. } => error.kind() == io::ErrorKind::InvalidData,
            _ => false,
        }
    }

    /// Whether the server may only be slow: it has refused neither the connection nor this client.
    pub(crate) fn may_yet_answer(&self) -> bool {
        let is_closed =
            matches!(self, Self::Io { error, .. } if error.kind() == io::ErrorKind::ConnectionRefused);
        !is_closed && !self.is_refusal_for_good()
    }

    /// Whether a write may have been committed despite the error.
    pub fn is_in_doubt(&self) -> bool {
        matches!(
            self,
            Self::Refused { code: code::LEADERSHIP_LOST, .. } | Self::Io { .. } | Self::Malformed { .. }
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { code: code::LEADERSHIP_LOST, .. } => f.write_str(
                "the leader was replaced meanwhile: check whether the change was made before you continue",
            ),
            Self::Refused { text, .. } | Self::Invalid(text) => f.write_str(text),
            Self::Io { address, error } => write!(f, "{address}: {error}"),
            Self::WithoutTls { address, to_secure } => write!(f, "{address} expects TLS: {to_secure}"),
            Self::Malformed { address, text } => {
                write!(f, "{address}: expected an answer of a dqlite server: {text}")
            }
            Self::NoLeader(reports) => write!(f, "no leader found: {}", reports.join("; ")),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // `Display` already includes the source's text.
        None
    }
}
