//! The client protocol, in both directions: managed servers and the tests are clients too.
//!
//! The messages are those of `dqlite_formats::protocol`. This module adds what depends on a node's memory and limits.

pub mod frame;

pub use dqlite_formats::protocol::{LEGACY_VERSION as PROTOCOL_LEGACY, VERSION as PROTOCOL_VERSION, *};
pub use frame::{FrameError, FrameReader};

/// Failures: the codes and exact texts that clients get.
pub mod failure {
    pub use dqlite_formats::protocol::failure::*;

    /// `SQLITE_INTERNAL`: the transaction would have made a malformed log entry.
    pub fn malformed_transaction() -> Failure {
        Failure::new(
            2,
            "internal error: the transaction was malformed and is not committed; see the node's log",
        )
    }

    use crate::base::limits::PREPARED_STATEMENTS_MAX;

    /// The error for one prepared statement too many.
    pub fn too_many_statements() -> Failure {
        let text = format!(
            "too many prepared statements: a connection has at most {PREPARED_STATEMENTS_MAX}; finalize some"
        );
        Failure::new(18, text)
    }
}
