//! An inherited log: that of a node which ran alone, in a directory that now runs under another ID.
//!
//! Programs start such a directory under a new ID and add it to a cluster, which the C library allows. No node of any
//! cluster counts on this log for the new ID. So when a leader calls, the node keeps a copy of the log, erases it, and
//! starts over like an empty one.
//!
//! A follower that has just begun to catch up can have the same log, so the log counts as inherited only on proof:
//!
//! - All its configurations have the same single member, and the stored vote is for that member.
//! - The log has an entry of the vote's term, and no snapshot hides a configuration of that term. So that member was alone
//!   when it won the term, and asked nobody for a vote.
//!
//! The C library's sole voter stores no vote, so its log never counts.
//!
//! An erasure removes the newest entries first, so a record on disk stands in for the second condition. The vote is erased
//! last. After a crash, the next append resumes the work.

use super::Restored;
use crate::base::{EntryKind, Index, NodeId};
use crate::codec::membership::Configuration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inheritance {
    /// The log is this node's own, as far as it can tell.
    None,
    /// The log was that of node `from`. If it `may_erase`, this node answers no peer: a new term would replace the vote.
    Inherited { from: NodeId, may_erase: bool },
    /// The disk is erasing the log.
    Erasing,
}

impl Inheritance {
    /// Examines the directory in which node `id` starts.
    pub(super) fn of(restored: &Restored, id: NodeId) -> Self {
        let from = restored.voted_for;
        let is_alone =
            |members: &Configuration| matches!(members.servers.as_slice(), [only] if only.id == from);
        let mut changes = restored.entries.iter().filter(|entry| entry.kind == EntryKind::Change);
        // Lost entries may have listed this node.
        let is_inherited = from != id
            && (restored.is_being_erased || shows_whole_term(restored))
            && restored.lacks.is_none()
            && is_alone(&restored.configuration)
            && restored.snapshot.as_ref().is_none_or(|snapshot| is_alone(&snapshot.configuration))
            && changes.all(|entry| {
                Configuration::decode(&entry.payload.contiguous()).is_ok_and(|it| is_alone(&it))
            });
        if is_inherited { Self::Inherited { from, may_erase: false } } else { Self::None }
    }

    pub(super) fn allow_erasing(&mut self, allows: bool) {
        if let Self::Inherited { may_erase, .. } = self {
            *may_erase = allows;
        }
    }

    /// Whether the log may be erased or is being erased, so that no message may change it.
    pub(super) fn is_disposable(self) -> bool {
        matches!(self, Self::Inherited { may_erase: true, .. } | Self::Erasing)
    }
}

/// Whether the log has an entry of the stored term, and every configuration since the election in that term.
fn shows_whole_term(restored: &Restored) -> bool {
    let snapshot = restored.snapshot.as_ref();
    let last_term = restored.entries.last().map(|entry| entry.term).or(snapshot.map(|it| it.term));
    last_term == Some(restored.term)
        && snapshot.is_none_or(|it| it.term < restored.term || it.configuration_index == Index(1))
}
