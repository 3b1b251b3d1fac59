//! The last writes of a node that stops, which its archive and its disk must have before it exits.

use crate::base::Index;

/// What a node that takes no more writes has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastWrites {
    /// The last write that this node has acknowledged. If no other node leads, it is the last applied write
    /// instead.
    pub index: Index,
    /// The last applied write among those that the log had at the start. An earlier run may have acknowledged it.
    /// `None` if the node has a leader, and is still applying those entries.
    pub earlier: Option<Index>,
    /// The last write that was applied from the log. Unlike a snapshot, it proves a write at its index.
    pub newest_entry: Index,
    /// This node has acknowledged a write since its start.
    pub has_acknowledged: bool,
    /// No write is in the log that this node may still acknowledge.
    pub is_final: bool,
    /// This node's own disk has all writes that it has applied. A majority can commit them without it.
    pub is_durable: bool,
}

/// The log indexes of the newest writes.
#[derive(Default)]
pub(super) struct WriteIndexes {
    applied: Index,
    newest_entry: Index,
    acknowledged: Index,
    /// The last entry of the log at the start.
    loaded: Index,
    earlier: Index,
}

impl WriteIndexes {
    /// For a log that ends with this entry at the start.
    pub fn new(loaded: Index) -> Self {
        Self { loaded, ..Self::default() }
    }

    /// A write is applied. `is_own` means that this node acknowledges it to a client.
    pub fn handle_applied(&mut self, index: Index, is_own: bool) {
        self.applied = index;
        self.newest_entry = index;
        if index <= self.loaded {
            self.earlier = index;
        }
        if is_own {
            self.acknowledged = index;
        }
    }

    /// A snapshot is applied, which may end with a write.
    pub fn handle_restored(&mut self, index: Index) {
        self.applied = index;
        self.earlier = index.min(self.loaded);
    }

    /// `behind` is the last applied entry, if the node has a leader of a later term.
    pub fn last(
        &self,
        has_other_leader: bool,
        behind: Option<Index>,
        in_flight: usize,
        durable: Index,
    ) -> LastWrites {
        LastWrites {
            index: if has_other_leader { self.acknowledged } else { self.applied },
            earlier: behind.is_none_or(|applied| applied >= self.loaded).then_some(self.earlier),
            newest_entry: self.newest_entry,
            has_acknowledged: self.acknowledged > Index(0),
            is_final: in_flight == 0,
            is_durable: self.applied <= durable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Index, WriteIndexes};

    #[test]
    fn the_writes_of_an_earlier_run_are_known_once_the_loaded_log_is_applied() {
        let mut writes = WriteIndexes::new(Index(5));
        let earlier = |writes: &WriteIndexes, behind| writes.last(true, behind, 0, Index(9)).earlier;
        writes.handle_applied(Index(2), false);
        assert_eq!(earlier(&writes, Some(Index(2))), None);
        writes.handle_applied(Index(4), false);
        assert_eq!(earlier(&writes, Some(Index(5))), Some(Index(4)));
        writes.handle_applied(Index(7), false);
        assert_eq!(earlier(&writes, None), Some(Index(4)));
    }
}
