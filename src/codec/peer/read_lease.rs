//! Read leases on the wire. The rules are in `consensus::read_leases`.
//!
//! A follower's request is encoded as the rejection of an append, with a reserved index. It is sent only to a leader
//! whose [log summary](super::LogSummary) offers leases, and the grant arrives at the end of such a summary.

use super::message::AppendResult;
use crate::base::{Index, Reader, Term, Writer};

const ASK: u64 = AppendResult::RECEIPT + 1;
const RETURN: u64 = AppendResult::RECEIPT + 2;

/// A follower's request. `id` is a random number that identifies the lease until the follower returns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLeaseRequest {
    /// `stamp`: the follower's clock in milliseconds, wrapping.
    Ask { id: u32, stamp: u32 },
    /// The follower uses no grant with this ID any more.
    Return { id: u32 },
}

impl ReadLeaseRequest {
    pub fn of(result: &AppendResult) -> Option<Self> {
        let id = u32::try_from(result.last_index.0 >> 32).ok()?;
        let stamp = u32::try_from(result.last_index.0 & u64::from(u32::MAX)).ok()?;
        match result.rejected {
            ASK => Some(Self::Ask { id, stamp }),
            RETURN => Some(Self::Return { id }),
            _ => None,
        }
    }

    pub fn in_term(self, term: Term) -> AppendResult {
        let (rejected, id, stamp) = match self {
            Self::Ask { id, stamp } => (ASK, id, stamp),
            Self::Return { id } => (RETURN, id, 0),
        };
        let last_index = Index(u64::from(id) << 32 | u64::from(stamp));
        AppendResult { term, rejected, last_index, features: Some(AppendResult::EXACT) }
    }
}

/// The answer to [`ReadLeaseRequest::Ask`], whose `id` and `stamp` it repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLeaseGrant {
    pub id: u32,
    pub stamp: u32,
    /// The leader's last entry.
    pub index: Index,
    /// For how long commits wait for the follower.
    pub millis: u32,
}

impl ReadLeaseGrant {
    pub(super) const BYTES: u64 = 24;

    pub(super) fn encode(&self, out: &mut Writer) {
        out.u32(self.id).u32(self.stamp).u64(self.index.0).u32(self.millis).u32(0);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let id = reader.u32("lease ID").ok()?;
        let stamp = reader.u32("stamp").ok()?;
        let index = Index(reader.u64("index").ok()?);
        let millis = reader.u32("length").ok()?;
        reader.u32("padding").ok()?;
        Some(Self { id, stamp, index, millis })
    }
}
