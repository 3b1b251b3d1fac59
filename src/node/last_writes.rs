//! The last writes of a node that stops, which its archive and its disk must have before it exits.

use crate::base::Index;

/// What a node that takes no more writes has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastWrites {
    /// The last write that this node has acknowledged. If no other node leads, it is the last applied write
    /// instead.
    pub index: Index,
    /// No write is in the log that this node may still acknowledge.
    pub is_final: bool,
    /// This node's own disk has all writes that it has applied. A majority can commit them without it.
    pub is_durable: bool,
}

/// The log indexes of the newest writes.
#[derive(Default)]
pub(super) struct WriteIndexes {
    applied: Index,
    acknowledged: Index,
}

impl WriteIndexes {
    /// A write is applied, or a snapshot that may end with one. `is_own` means that this node acknowledges it
    /// to a client.
    pub fn handle_applied(&mut self, index: Index, is_own: bool) {
        self.applied = index;
        if is_own {
            self.acknowledged = index;
        }
    }

    pub fn last(&self, has_other_leader: bool, in_flight: usize, durable: Index) -> LastWrites {
        LastWrites {
            index: if has_other_leader { self.acknowledged } else { self.applied },
            is_final: in_flight == 0,
            is_durable: self.applied <= durable,
        }
    }
}
