//! The last writes of a node that stops, which its archive and its disk must have before it exits.

use crate::base::{Index, Term};

/// What a node that takes no more writes has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastWrites {
    /// The last write that this node has acknowledged. If no other node leads, it is the last applied write
    /// instead.
    pub index: Index,
    /// The last applied write among those that the log had at the start. An earlier run may have acknowledged it.
    /// `None` until those entries are applied or replaced.
    pub earlier: Option<Index>,
    /// Without a leader, the node applies no more entries.
    pub has_leader: bool,
    /// The last write that was applied from the log. Unlike a snapshot, it proves a write at its index.
    pub newest_entry: Index,
    /// This node has acknowledged a write since its start.
    pub has_acknowledged: bool,
    /// No write is in the log that this node may still acknowledge.
    pub is_final: bool,
    /// This node's own disk has all writes that it has applied. A majority can commit them without it.
    pub is_durable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leader {
    None,
    Own,
    Other,
}

/// The log indexes of the newest writes.
#[derive(Default)]
pub(super) struct WriteIndexes {
    applied: Index,
    newest_entry: Index,
    acknowledged: Index,
    /// The last entry of the log at the start.
    loaded: (Index, Term),
    earlier: Index,
}

impl WriteIndexes {
    /// For a log that ends with this entry at the start.
    pub fn new(loaded: (Index, Term)) -> Self {
        Self { loaded, ..Self::default() }
    }

    /// A write is applied. `is_own` means that this node acknowledges it to a client.
    pub fn handle_applied(&mut self, index: Index, is_own: bool) {
        self.applied = index;
        self.newest_entry = index;
        if index <= self.loaded.0 {
            self.earlier = index;
        }
        if is_own {
            self.acknowledged = index;
        }
    }

    /// A snapshot is applied, which may end with a write.
    pub fn handle_restored(&mut self, index: Index) {
        self.applied = index;
        self.earlier = index.min(self.loaded.0);
    }

    /// `applied` is the last applied entry. One of a later term than the loaded log has replaced the rest of that log.
    pub fn last(
        &self,
        leader: Leader,
        applied: (Index, Term),
        in_flight: usize,
        durable: Index,
    ) -> LastWrites {
        LastWrites {
            index: if leader == Leader::Other { self.acknowledged } else { self.applied },
            earlier: (applied.0 >= self.loaded.0 || applied.1 > self.loaded.1).then_some(self.earlier),
            has_leader: leader != Leader::None,
            newest_entry: self.newest_entry,
            has_acknowledged: self.acknowledged > Index(0),
            is_final: in_flight == 0,
            is_durable: self.applied <= durable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Index, Leader, Term, WriteIndexes};

    #[test]
    fn the_writes_of_an_earlier_run_are_known_once_the_loaded_log_is_applied_or_replaced() {
        for leader in [Leader::None, Leader::Other] {
            let mut writes = WriteIndexes::new((Index(5), Term(2)));
            let earlier = |writes: &WriteIndexes, index, term| {
                writes.last(leader, (Index(index), Term(term)), 0, Index(9)).earlier
            };
            writes.handle_applied(Index(2), false);
            assert_eq!(earlier(&writes, 2, 2), None);
            assert_eq!(earlier(&writes, 3, 3), Some(Index(2)));
            writes.handle_applied(Index(4), false);
            assert_eq!(earlier(&writes, 5, 2), Some(Index(4)));
            writes.handle_applied(Index(7), false);
            assert_eq!(earlier(&writes, 7, 3), Some(Index(4)));
        }
    }
}
