//! Seeded bugs: tests switch one on to check that they would find it. The library has none: there the check
//! is a constant.

use super::adapter::Consensus;

/// A seeded bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeededBug {
    /// Answers to labels of an earlier leadership count.
    OldLabels,
    /// A read joins the round that is under way.
    JoinedRound,
    /// The refusal of a label is passed to raft-rs.
    SteppedLabel,
    /// Acknowledgements of nodes before raft 0.17.1 count at once.
    NoHandshake,
    /// Appends to C nodes may end before the first entry of the leader's term.
    ShortAppends,
    /// Acknowledgements count for more than was sent.
    UncappedMatch,
    /// A configuration is in force once it is committed.
    LateConfiguration,
    /// Votes leave before they are durable.
    EarlyVotes,
    /// Snapshots carry the configuration in force.
    UncommittedSnapshot,
    /// The log is compacted while a peer that installs a snapshot needs it.
    ForgottenTail,
    /// Pauses between snapshots that leadership's end cuts short never end.
    #[cfg(test)]
    LastingPause,
    /// A follower that receives a leader's message counts as up to date, whatever it has applied.
    FreshByHearing,
}

#[cfg(test)]
std::thread_local! {
    /// The bug for nodes that start on this thread.
    pub(super) static PLANTED: std::cell::Cell<Option<SeededBug>> = const { std::cell::Cell::new(None) };
}

impl Consensus {
    /// Whether this bug is switched on.
    #[cfg(test)]
    pub(super) fn has_bug(&self, mistake: SeededBug) -> bool {
        self.seeded_bugs == Some(mistake)
    }

    /// Whether this bug is switched on: never.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "the tests have a field for it")]
    pub(super) const fn has_bug(&self, _mistake: SeededBug) -> bool {
        false
    }
}
