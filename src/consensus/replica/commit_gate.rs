//! Commits wait for the holders of read leases, and then also for the leader's own disk.
//!
//! raft-rs commits whatever a majority has stored. The gate lowers the commit index again at the end of the same call,
//! before a Ready can expose it. Messages cannot expose it either, since appends get their commit index on sending.

use std::collections::BTreeSet;

use raft::{RawNode, StateRole};

use super::RaftReplica;
use crate::base::{Index, NodeId};
use crate::consensus::SeededBug;
use crate::consensus::log_view::LogView;

#[derive(Debug, Default)]
pub(super) struct CommitGate {
    /// The term for which `awaited` holds.
    term: u64,
    awaited: BTreeSet<NodeId>,
    /// The last entry that a majority has stored.
    withheld: Index,
}

impl CommitGate {
    /// Limits the commit index to what all awaited nodes have stored. `before` is its value before the call into
    /// raft-rs.
    pub(super) fn hold_back(&mut self, raw: &mut RawNode<LogView>, before: u64) {
        let raft = &mut raw.raft;
        if raft.raft_log.committed > before
            && (raft.state, raft.term) == (StateRole::Leader, self.term)
            && let Some(stored) =
                self.awaited.iter().map(|id| raft.prs().get(id.0).map_or(0, |it| it.matched)).min()
        {
            self.withheld = Index(raft.raft_log.committed);
            raft.raft_log.committed = stored.clamp(before, self.withheld.0);
        }
    }
}

impl RaftReplica {
    /// Sets the members for which this leadership's commits wait. Returns whether they have changed.
    pub(in crate::consensus) fn set_lease_holders(&mut self, mut awaited: BTreeSet<NodeId>) -> bool {
        if self.has_bug(SeededBug::CommitWithoutHolders) {
            awaited.clear();
        }
        if !awaited.is_empty() && !self.has_bug(SeededBug::HolderAheadOfLeader) {
            awaited.insert(self.id());
        }
        let term = self.term().0;
        let has_changed = (self.gate.term, &self.gate.awaited) != (term, &awaited);
        if has_changed && self.leads() {
            self.gate = CommitGate { term, awaited, withheld: Index(0) };
            self.call("lease holders", |raw| {
                if raw.raft.maybe_commit() && raw.raft.should_bcast_commit() {
                    raw.raft.bcast_append();
                }
            });
        }
        has_changed
    }

    /// The last entry that this leader would have committed without read leases.
    pub(in crate::consensus) fn stored_by_majority(&self) -> Index {
        self.gate.withheld.max(self.commit_index())
    }
}
