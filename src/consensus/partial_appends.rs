//! Partial appends: those that end before the first entry of the leader's term. Only nodes of this library get them.
//!
//! A node of the C library acknowledges the end of its whole log, and takes all of that as committed up to the
//! leader's commit index. Behind a partial append its log may hold entries that the leader does not have. So after
//! an election it gets all that it lacks in one message (I1), which is in the memory of both nodes: up to 500 MiB.
//!
//! A node of this library acknowledges the end of the append, and says so in each answer ([`AppendResult::EXACT`]).
//! It gets old entries like new ones, a few MiB at a time.
//!
//! At any moment it may be restarted on the C library, which then gets what was meant for it. Hence:
//! - a partial append carries no commit index beyond its own end;
//! - other acknowledgements of a peer that was sent one count only after a handshake (`legacy_peers`).

use super::adapter::Consensus;
use super::peer_progress::LeaderState;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId};
use crate::codec::peer::{AppendEntries, AppendResult};

/// What a peer's acknowledgements name, by its answers in this term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Acknowledges {
    #[default]
    Unknown,
    /// The end of the append.
    Append,
    /// The end of its log. That stays for the term: a late answer of its last process must not undo it.
    Log,
}

impl LeaderState {
    /// Whether this peer may be sent partial appends.
    pub(super) fn takes_partial(&self, id: NodeId) -> bool {
        self.known_peer(id).is_some_and(|peer| peer.acknowledges == Acknowledges::Append)
    }
}

impl Consensus {
    /// A member has answered an append of this term.
    pub(super) fn note_acknowledges(&mut self, from: NodeId, result: &AppendResult) {
        let Some(leadership) = &mut self.leadership else { return };
        let known = &mut leadership.peer(from).acknowledges;
        *known = match result.is_exact() && *known != Acknowledges::Log {
            true => Acknowledges::Append,
            false => Acknowledges::Log,
        };
        if result.rejected > 0 {
            self.update_append_floor(Some(from));
        }
    }

    /// raft-rs does not tell the log for which peer it asks. So while one needs a whole append, all get those.
    /// `refusing`: raft-rs is about to learn that this one lags.
    pub(super) fn update_append_floor(&mut self, refusing: Option<NodeId>) {
        let anywhere = self.has_bug(SeededBug::ShortAppends);
        let (Some(raw), Some(leadership)) = (&mut self.raw, &self.leadership) else { return };
        let first = leadership.first.0;
        let whole = raw.raft.prs().iter().any(|(&id, it)| {
            // Nothing counts yet of an old node that is up to date.
            let lags = it.matched > 0 || it.next_idx < first || refusing == Some(NodeId(id));
            let is_c =
                || leadership.known_peer(NodeId(id)).is_some_and(|it| it.acknowledges == Acknowledges::Log);
            it.matched < first && lags && is_c()
        });
        raw.mut_store().set_append_floor(if whole && !anywhere { leadership.first } else { Index(0) });
    }
}

/// The commit index for this append of a leader that has committed up to `committed`.
pub(super) fn commit_for(append: &AppendEntries, committed: Index) -> Index {
    match append.entries.last() {
        _ if !append.is_partial() => committed,
        Some(last) => committed.min(last.index),
        None => Index(0),
    }
}

/// Whether the leader may have committed more than this append says. Leaders before raft 0.17 begin their term
/// without an entry: their heartbeats are partial, too, but have the commit index.
pub(super) fn withholds_commit(append: &AppendEntries) -> bool {
    append.is_partial() && (!append.entries.is_empty() || append.commit == Index(0))
}
