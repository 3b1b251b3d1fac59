//! Partial appends: those that end before the first entry of the leader's term. Only nodes of this library get them.
//!
//! A C node acknowledges the end of its whole log, and treats all of it as committed up to the leader's commit index.
//! But beyond a partial append, its log may hold entries that the leader lacks. So after an election, it is sent all
//! missing entries in one message, which takes up to 500 MiB of memory on both nodes.
//!
//! A node of this library acknowledges the end of the append, and says so in each answer (`AppendResult::EXACT`).
//! It gets old entries like new ones, a few MiB at a time.
//!
//! Such a node may be restarted on the C library at any time, which then receives the partial appends. Hence:
//! - a partial append carries no commit index beyond its own end;
//! - once a peer was sent a partial append, its C-style acknowledgements count only after a handshake (`known_peers`).

use crate::base::Index;
use crate::codec::peer::AppendEntries;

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

/// An index that the sender is known to have: its commit index, or the entry that follows a partial append.
pub(super) fn announced_by(append: &AppendEntries) -> Index {
    let end = append.entries.last().map_or(append.prev_index, |last| last.index);
    if withholds_commit(append) { Index(end.0.saturating_add(1)) } else { append.commit }
}
