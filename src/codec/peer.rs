//! The peer protocol: Raft messages between nodes, in both the short and the long forms that releases of the C library
//! use.
//!
//! A connection carries messages in one direction only. It begins as a client connection, with the bytes of
//! [`encode_connect`]. After that, [`encode()`] writes messages and [`PeerReader`] reads them. This module knows
//! neither sockets nor Raft's rules, so a message that decodes may still be invalid.
//!
//! Nodes of this library agree on extensions for each connection: see `offer`.

mod delta;
mod encode;
mod frame;
mod lease_tag;
mod message;
mod offer;
mod parts;
mod read_lease;
mod reader;
mod receiver;
mod summary;

pub use delta::DeltaEncoder;
pub use encode::{EncodeError, encode, encode_connect, encode_head};
pub use frame::PeerError;
pub use lease_tag::{LeaseRequest, LeaseTag};
pub use message::{
    AppendEntries, AppendResult, InstallSnapshot, Message, RequestVote, TimeoutNow, VoteResult,
};
pub use offer::{OfferAnswer, has_offer, with_offer};
pub use parts::TakesParts;
pub use read_lease::{ReadLeaseGrant, ReadLeaseRequest};
pub use reader::{Incoming, PeerReader};
pub use receiver::{receiver_of, with_receiver};
pub use summary::LogSummary;

#[cfg(test)]
mod tests;
