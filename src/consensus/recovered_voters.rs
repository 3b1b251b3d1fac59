//! Makes a follower take its leader's version of a recovery's entry.
//!
//! Each member can write that entry itself, always in term 1. So two recoveries with different voters can have the
//! same index and term, and neither Raft nor the fingerprints tell them apart. A follower that kept its own voters
//! could later be elected by a second majority, without the writes of the first.

use std::collections::BTreeSet;

use super::common_prefix::last_write;
use super::divergence::Decision;
use super::recovery::RECOVERY_TERM;
use super::replica::RaftReplica;
use crate::base::{EntryKind, History, NodeId, Term};
use crate::codec::membership::Configuration;
use crate::codec::peer::{AppendEntries, InstallSnapshot};

#[derive(Debug, Default)]
pub(super) struct RecoveredVoters {
    /// The leader and term that need no further comparison.
    compared: Option<(NodeId, Term)>,
}

impl RecoveredVoters {
    /// Decides on an append that `divergence` has accepted. `history` is that of this log.
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        history: History,
        from: NodeId,
        append: &AppendEntries,
    ) -> Decision {
        let recovered = append.summary.map(|it| it.history).filter(|it| it.id != 0);
        let own = replica.configurations().in_force();
        let is_in_doubt = recovered.is_some_and(|it| it != history || own.index == replica.last_index())
            && self.compared != Some((from, append.term))
            && replica.term_at(own.index) == Some(RECOVERY_TERM)
            && own.index > last_write(replica);
        // Raft refuses an append of an old term, and one that does not fit.
        if !is_in_doubt
            || append.term < replica.term()
            || replica.term_at(append.prev_index) != Some(append.prev_term)
        {
            return Decision::Accept;
        }
        if append.prev_index >= own.index {
            return Decision::AskAfter(own.index.prev());
        }

        let Some(entry) = append.entries.iter().find(|it| it.index == own.index) else {
            return Decision::Accept;
        };
        let differs = (entry.term, entry.kind) == (RECOVERY_TERM, EntryKind::Change)
            && Configuration::decode(&entry.payload.contiguous())
                .is_ok_and(|theirs| voters(&theirs) != voters(&own.configuration));
        if differs {
            return Decision::FollowAfter(own.index.prev());
        }
        self.compared = Some((from, append.term));
        Decision::Accept
    }

    /// A leader whose snapshot covers the entry cannot send it. The snapshot has the members.
    pub(super) fn handle_snapshot(&mut self, replica: &RaftReplica, from: NodeId, head: &InstallSnapshot) {
        if head.meta.index >= replica.configurations().in_force().index {
            self.compared = Some((from, head.term));
        }
    }
}

fn voters(members: &Configuration) -> BTreeSet<NodeId> {
    members.voters().map(|server| server.id).collect()
}
