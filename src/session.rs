//! Client session: handshake, one request at a time, order of replies, back-pressure.
//!
//! Sans-io: bytes come in through [`Session::handle_bytes`], and bytes to send come out of
//! [`Session::output`]. Events for the node come out of [`Session::poll_event`], and its replies go in
//! through [`Session::handle_reply`].
//!
//! Invariants: a request is decoded only when the reply to the one before it is sent. Every request gets
//! exactly one last message. Every interrupt gets exactly one `empty`, after all rows messages.
//!
//! A session does not know which node leads (the caller passes that in), whether a statement runs or waits,
//! or what SQL means.

mod client;
mod connection;
mod event;
mod output;
mod rights;

#[cfg(test)]
mod tests;

pub use connection::Session;
pub use event::{CloseReason, MemberInfo, Reply, SessionEvent, Sql};
pub use rights::Access;

/// Whether a database with this name may be created. A C node crashes on other names in the log, at each
/// start again. A database that exists already (in a log or a snapshot of C nodes) is served all the same.
pub fn is_name_allowed(name: &[u8]) -> bool {
    let is_uri = name.starts_with(b"file:") && name.iter().any(|byte| matches!(byte, b'?' | b'%'));
    let is_companion = name.ends_with(b"-wal") || name.ends_with(b"-journal");
    !(name.is_empty() || name == b":memory:" || is_uri || is_companion)
}
