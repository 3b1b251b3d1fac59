//! The peer protocol: Raft messages between nodes, in both widths that releases of the C library write and
//! read.
//!
//! A connection carries messages in one direction only. It begins as a client connection, with the bytes of
//! [`encode_connect`]; from then on [`PeerReader`] cuts it into messages and [`encode()`] makes them. No
//! sockets and no rules of Raft here: a message that can be read may still be nonsense.
//!
//! Nodes of this library agree on extensions for each connection: see `offer`.

mod delta;
mod encode;
mod frame;
mod lease_tag;
mod message;
mod offer;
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
pub use offer::{OFFER_ACCEPTED, has_offer, with_offer};
pub use read_lease::{ReadLeaseGrant, ReadLeaseRequest};
pub use reader::{Incoming, PeerReader};
pub use receiver::{receiver_of, with_receiver};
pub use summary::LogSummary;

#[cfg(test)]
mod tests;
