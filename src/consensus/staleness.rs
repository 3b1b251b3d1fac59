//! Staleness of a follower: how old its applied entries can be, for reads that are answered without the
//! leader.
//!
//! Each message of the leader carries its commit index. Once that is applied here, the applied state is as
//! new as the message. Two cases would make it look newer than it is, and are handled:
//! - a new leader may not yet know what earlier leaders have committed. So an entry of its own term must be applied,
//!   since all earlier commits precede it. A sole voter knows everything once its whole log is committed;
//! - after a pause of this process or the network, old buffered messages arrive in a burst. So the first messages after
//!   a silence do not count.
//!
//! Two cases are not detected: the delay of messages that arrive without a silence before them, and a deposed leader
//! during the election timeouts that it takes to notice.

use std::time::Duration;

use super::membership::is_only_voter;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::AppendEntries;

/// A message of a leader, and the index that has to be applied here before it counts.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Time,
    term: Term,
    commit: Index,
    /// The leader is the only voter, and knows all that is committed.
    alone: bool,
}

/// The known age of the applied state.
#[derive(Debug, Default)]
pub(super) struct Staleness {
    /// When the last message of a leader arrived.
    heard: Option<Time>,
    /// Messages before this time do not count.
    counts_from: Time,
    /// The term of the last message's leader, and its commit index.
    commit: (Term, Index),
    /// The sample that waits for its commit index to be applied. Replacing it with each later message would only
    /// postpone that.
    sample: Option<Sample>,
    fresh_at: Option<Time>,
}

impl Staleness {
    /// A leader has sent its commit index.
    pub(super) fn handle_commit(
        &mut self,
        replica: &RaftReplica,
        leader: NodeId,
        append: &AppendEntries,
        applied: Index,
        now: Time,
    ) {
        let applied_term = replica.term_at(applied);
        self.handle_applied(applied, applied_term);
        let hearing = replica.has_bug(SeededBug::FreshByHearing);
        let term = append.term;
        let commit = append.commit;
        // A leader that has just started knows of few commits, and this log may lack its other voters.
        let knows_all = append.summary.is_none_or(|it| commit >= it.last_index);
        let alone = (knows_all && is_only_voter(replica.configuration(), leader)) || hearing;
        let commit = if hearing { Index(0) } else { commit };
        let config = replica.config();
        self.handle_heard(Sample { at: now, term, commit, alone }, config.election_timeout, config.heartbeat);
        self.handle_applied(applied, applied_term);
    }

    /// The last time for which all entries committed by then are known to be applied here.
    pub(super) fn fresh_at(&self) -> Option<Time> {
        self.fresh_at
    }

    pub(super) fn heard_at(&self) -> Option<Time> {
        self.heard
    }

    /// When the leader was last heard, if its commit index is applied. That is too little for reads, but enough for health:
    /// an idle leader of the C library may never commit an entry of its own term.
    pub(super) fn level_at(&self, applied: Index) -> Option<Time> {
        self.heard.filter(|heard| *heard >= self.counts_from && applied == self.commit.1)
    }

    fn handle_heard(&mut self, sample: Sample, silence: Duration, rest: Duration) {
        if self.heard.is_none_or(|heard| sample.at.since(heard) > silence) {
            self.counts_from = sample.at.after(rest);
        }
        self.heard = Some(sample.at);
        // A delayed message from an older connection must not lower the commit index.
        self.commit = match self.commit {
            (term, commit) if term == sample.term => (term, commit.max(sample.commit)),
            _ => (sample.term, sample.commit),
        };
        let sample = Sample { commit: self.commit.1, ..sample };
        let is_better = |known: Sample| (known.term, known.alone) < (sample.term, sample.alone);
        if sample.at >= self.counts_from && self.sample.is_none_or(is_better) {
            self.sample = Some(sample);
        }
    }

    pub(super) fn handle_applied(&mut self, applied: Index, term: Option<Term>) {
        let reached = |sample: &mut Sample| {
            applied >= sample.commit && (sample.alone || term.is_some_and(|term| term >= sample.term))
        };
        if let Some(sample) = self.sample.take_if(reached) {
            self.fresh_at = self.fresh_at.max(Some(sample.at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_millis(3000);
    const HEARTBEAT: Duration = Duration::from_millis(500);

    fn at(ms: u64) -> Time {
        Time(0).after(Duration::from_millis(ms))
    }

    impl Staleness {
        /// A leader of term 2 has sent messages for a while.
        fn settled() -> Self {
            let mut fresh = Self::default();
            fresh.hears(0, 2, 5);
            fresh.hears(500, 2, 5);
            fresh.handle_applied(Index(5), Some(Term(2)));
            assert_eq!(fresh.fresh_at, Some(at(500)));
            fresh
        }

        fn hears(&mut self, ms: u64, term: u64, commit: u64) {
            let sample = Sample { at: at(ms), term: Term(term), commit: Index(commit), alone: false };
            self.handle_heard(sample, SILENCE, HEARTBEAT);
        }
    }

    #[test]
    fn what_is_committed_has_to_be_applied_here() {
        let mut fresh = Staleness::settled();
        fresh.hears(1000, 2, 9);
        fresh.handle_applied(Index(8), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(500)));
        // Later messages do not delay it, nor do they count for more.
        fresh.hears(1500, 2, 20);
        fresh.handle_applied(Index(9), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(1000)));
        // A late one, from an older connection, changes nothing.
        fresh.hears(2000, 2, 7);
        fresh.handle_applied(Index(19), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(1000)));
        fresh.handle_applied(Index(20), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(2000)));
    }

    #[test]
    fn a_new_leader_counts_once_an_entry_of_its_own_is_applied() {
        let mut fresh = Staleness::settled();
        fresh.hears(1000, 3, 5);
        fresh.handle_applied(Index(5), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(500)));
        assert_eq!([4, 5].map(|applied| fresh.level_at(Index(applied))), [None, Some(at(1000))]);
        fresh.handle_applied(Index(6), Some(Term(3)));
        assert_eq!(fresh.fresh_at, Some(at(1000)));
        // Alone it counts at once.
        let sample = Sample { at: at(1100), term: Term(4), commit: Index(6), alone: true };
        fresh.handle_heard(sample, SILENCE, HEARTBEAT);
        fresh.handle_applied(Index(6), Some(Term(3)));
        assert_eq!(fresh.fresh_at, Some(at(1100)));
    }

    #[test]
    fn what_a_silence_had_kept_back_does_not_count() {
        let mut fresh = Staleness::settled();
        // All at once, after a minute: the second was sent a minute ago, too.
        for ms in [60_000, 60_001, 60_499] {
            fresh.hears(ms, 2, 5);
            fresh.handle_applied(Index(5), Some(Term(2)));
            assert_eq!(fresh.fresh_at, Some(at(500)));
        }
        fresh.hears(60_500, 2, 5);
        fresh.handle_applied(Index(5), Some(Term(2)));
        assert_eq!(fresh.fresh_at, Some(at(60_500)));
    }
}
