//! Encodes peer messages. Nodes send the form that C releases use from 1.17 on, and never one that crashes an older
//! release.
//!
//! Tests and tools can also write the short forms, by leaving a message's optional fields empty.

use std::fmt;

use super::frame::{
    ANSWERS_PRE_VOTE, APPEND_BYTES, DISRUPT_LEADER, ENTRY_BYTES, FRAME_BYTES, Kind, PRE_VOTE, SNAPSHOT_BYTES,
};
use super::lease_tag::LeaseTag;
use super::message::{
    AppendEntries, AppendResult, InstallSnapshot, Message, RequestVote, TimeoutNow, VoteResult,
};
use crate::base::{Index, NodeId, Writer, limits};
use crate::codec::client::{PROTOCOL_VERSION, Request};

/// A trailing word that the C library includes in an append's header but never initialises. This library puts the lease
/// tag there, or 0.
const TRAILING_BYTES: u64 = 8;

/// The reason why a message must not be sent: the other node could not read it, or would read something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodeError {
    EntryCount {
        found: usize,
    },
    /// The entries are too long together.
    PayloadBytes {
        found: u64,
    },
    /// The entry is too long, or its length is not a multiple of 8 bytes, as the receiver requires.
    EntryBytes {
        index: Index,
        found: usize,
    },
    /// The entries' indexes are not consecutive from `prev_index + 1`.
    EntryIndex {
        expected: u64,
        found: Index,
    },
    /// The configuration of a snapshot is too long.
    ConfigurationBytes {
        found: usize,
    },
    /// The data of a snapshot are too long.
    SnapshotBytes {
        found: u64,
    },
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::EntryCount { found } => {
                write!(f, "entries of a message: at most {}, found {found}", limits::PEER_ENTRIES_MAX)
            }
            Self::PayloadBytes { found } => {
                let max = limits::PEER_PAYLOAD_BYTES_MAX;
                write!(f, "bytes of a message's entries: at most {max}, found {found}")
            }
            Self::EntryBytes { index, found } => {
                write!(f, "bytes of entry {index}: expected a multiple of 8, found {found}")
            }
            Self::EntryIndex { expected, found } => {
                write!(f, "entries of a message: expected entry {expected}, found {found}")
            }
            Self::ConfigurationBytes { found } => {
                let max = limits::CONFIGURATION_BYTES_MAX;
                write!(f, "bytes of a snapshot's configuration: a multiple of 8 up to {max}, found {found}")
            }
            Self::SnapshotBytes { found } => {
                write!(f, "bytes of a snapshot: at most {}, found {found}", limits::PEER_SNAPSHOT_BYTES_MAX)
            }
        }
    }
}

impl std::error::Error for EncodeError {}

/// The first bytes of a connection to another node: the protocol word, then this node's id and address. C
/// writes the two one after the other, and no node answers either.
pub fn encode_connect(id: NodeId, address: &str) -> ([u8; 8], Vec<u8>) {
    let request = Request::Connect { id, address: address.as_bytes() };
    // Encoding fails only for an address of 32 GiB.
    (PROTOCOL_VERSION.to_le_bytes(), request.encode().unwrap_or_default())
}

/// Appends a message to `out`. The data of a snapshot are not part of it and must follow; entries are copied,
/// which [`encode_head`] avoids.
///
/// # Errors
/// If the message cannot be encoded, `out` is left unchanged.
pub fn encode(message: &Message, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    match message {
        Message::AppendEntries(message) => {
            out.extend_from_slice(&encode_head(message)?);
            let parts = message.entries.iter().flat_map(|entry| entry.payload.parts());
            parts.for_each(|part| out.extend_from_slice(part));
        }
        Message::AppendResult(message) => out.extend_from_slice(&append_result(message)),
        Message::RequestVote(message) => out.extend_from_slice(&request_vote(message)),
        Message::VoteResult(message) => out.extend_from_slice(&vote_result(message)),
        Message::InstallSnapshot(message) => out.extend_from_slice(&install_snapshot(message)?),
        Message::TimeoutNow(message) => out.extend_from_slice(&timeout_now(message)),
    }
    Ok(())
}

/// Encodes an append without its payloads. The caller must send those next, in order and without padding.
pub fn encode_head(message: &AppendEntries) -> Result<Vec<u8>, EncodeError> {
    append_head(message, Kind::AppendEntries).map(|(out, _)| out.into_bytes())
}

/// Like [`encode_head`], for an append with deltas. Also returns the offset at which to store the body's length.
pub(super) fn encode_delta_head(message: &AppendEntries) -> Result<(Writer, usize), EncodeError> {
    append_head(message, Kind::DeltaEntries)
}

/// The header of an append, and the offset after its lease tag.
fn append_head(message: &AppendEntries, kind: Kind) -> Result<(Writer, usize), EncodeError> {
    let entries = &message.entries;
    if entries.len() > limits::PEER_ENTRIES_MAX {
        return Err(EncodeError::EntryCount { found: entries.len() });
    }
    let count = entries.len() as u64;
    let body_length: &[u8] = if kind == Kind::DeltaEntries { &[0; 8] } else { &[] };
    let length = APPEND_BYTES + ENTRY_BYTES * count + TRAILING_BYTES + body_length.len() as u64;
    let summary = message.summary.filter(|it| length + it.encoded_bytes() <= limits::PEER_HEADER_BYTES_MAX);
    let mut out = begin(kind, length + summary.map_or(0, |it| it.encoded_bytes()));
    out.u64(message.term.0)
        .u64(message.prev_index.0)
        .u64(message.prev_term.0)
        .u64(message.commit.0)
        .u64(count);
    let mut expected = message.prev_index.0;
    let mut payload = 0_u64;
    for entry in entries {
        expected = expected.saturating_add(1);
        if entry.index.0 != expected {
            return Err(EncodeError::EntryIndex { expected, found: entry.index });
        }
        let len = entry.payload.len();
        let length = match u32::try_from(len) {
            Ok(length) if len.is_multiple_of(8) => length,
            _ => return Err(EncodeError::EntryBytes { index: entry.index, found: len }),
        };
        payload = payload.saturating_add(length.into());
        out.u64(entry.term.0).u8(entry.kind.code()).bytes(&[0; 3]).u32(length);
    }
    if payload > limits::PEER_PAYLOAD_BYTES_MAX {
        return Err(EncodeError::PayloadBytes { found: payload });
    }
    out.u64(message.tag.map_or(0, LeaseTag::word));
    let after_tag = out.len();
    out.bytes(body_length);
    if let Some(summary) = summary {
        summary.encode(&mut out);
    }
    Ok((out, after_tag))
}

fn append_result(message: &AppendResult) -> Vec<u8> {
    let mut out = begin(Kind::AppendResult, if message.features.is_some() { 32 } else { 24 });
    out.u64(message.term.0).u64(message.rejected).u64(message.last_index.0);
    if let Some(features) = message.features {
        out.u64(features);
    }
    out.into_bytes()
}

fn request_vote(message: &RequestVote) -> Vec<u8> {
    let disrupt = if message.disrupt_leader { DISRUPT_LEADER } else { 0 };
    let pre_vote = if message.pre_vote { PRE_VOTE } else { 0 };
    let mut out = begin(Kind::RequestVote, 40);
    out.u64(message.term.0).u64(message.candidate.0).u64(message.last_index.0).u64(message.last_term.0);
    out.u64(disrupt | pre_vote);
    out.into_bytes()
}

fn vote_result(message: &VoteResult) -> Vec<u8> {
    let mut out = begin(Kind::VoteResult, if message.pre_vote.is_some() { 24 } else { 16 });
    out.u64(message.term.0).u64(message.granted.into());
    if let Some(pre_vote) = message.pre_vote {
        out.u64(if pre_vote { ANSWERS_PRE_VOTE } else { 0 });
    }
    out.into_bytes()
}

/// Encodes the head of a snapshot. A received configuration is passed on byte for byte, because the C library pads it
/// with arbitrary bytes that checksums cover.
fn install_snapshot(message: &InstallSnapshot) -> Result<Vec<u8>, EncodeError> {
    let meta = &message.meta;
    let made;
    let configuration = if message.configuration_bytes.is_empty() {
        made = meta.configuration.encode();
        &made
    } else {
        &message.configuration_bytes
    };
    let length = configuration.len() as u64;
    if length > limits::CONFIGURATION_BYTES_MAX || !length.is_multiple_of(8) {
        return Err(EncodeError::ConfigurationBytes { found: configuration.len() });
    }
    if message.data_bytes > limits::PEER_SNAPSHOT_BYTES_MAX {
        return Err(EncodeError::SnapshotBytes { found: message.data_bytes });
    }
    let mut out = begin(Kind::InstallSnapshot, SNAPSHOT_BYTES + length);
    out.u64(message.term.0).u64(meta.index.0).u64(meta.term.0);
    out.u64(meta.configuration_index.0).u64(length).bytes(configuration).u64(message.data_bytes);
    Ok(out.into_bytes())
}

fn timeout_now(message: &TimeoutNow) -> Vec<u8> {
    let mut out = begin(Kind::TimeoutNow, 24);
    out.u64(message.term.0).u64(message.last_index.0).u64(message.last_term.0);
    out.into_bytes()
}

/// Starts a message by writing its frame, for a header of `length` bytes.
fn begin(kind: Kind, length: u64) -> Writer {
    let capacity = usize::try_from(length).unwrap_or(0).saturating_add(FRAME_BYTES);
    let mut out = Writer::with_capacity(capacity);
    out.u64(kind.code()).u64(length);
    out
}
