//! Terms and elections after a recovery.
//!
//! A recovery appends a configuration whose term is always 1, as in the C library. That breaks Raft's comparison of
//! logs, and the excluded members may have seen later elections than the survivors. So a recovered node jumps to a term
//! far above all earlier ones, and uses special voting rules until it has a leader.

use std::collections::BTreeSet;

use super::common_prefix::last_write_up_to;
use super::membership::is_voter;
use super::replica::RaftReplica;
use crate::base::{Index, NodeId, Term};
use crate::codec::peer::RequestVote;

/// A recovery raises the term to the next multiple of this, which is more elections than a member can have missed.
const TERM_STEP: u64 = 1_000_000;

/// The term of every recovery's entry.
pub(super) const RECOVERY_TERM: Term = Term(1);

/// The starting term of a recovered log whose highest term is `highest`. It is rounded so that members with different
/// logs agree on it, and one that starts late does not depose the leader.
pub(super) fn first_term(highest: Term) -> Term {
    Term((steps(highest) + 1).saturating_mul(TERM_STEP))
}

/// The number of recoveries that this term reflects.
pub(super) fn steps(term: Term) -> u64 {
    term.0 / TERM_STEP
}

/// Whether `term` follows a recovery that is newer than all terms in this log.
pub(super) fn is_after_log(replica: &RaftReplica, term: Term) -> bool {
    replica.log().is_some_and(|log| term >= first_term(log.highest_term()))
}

/// The term and index of the last entry that may have changed a database.
pub(super) fn last_write(replica: &RaftReplica) -> (Term, Index) {
    write_at_or_before(replica, replica.last_index())
}

/// Like `last_write`, but only among the entries up to `end`.
pub(super) fn write_at_or_before(replica: &RaftReplica, end: Index) -> (Term, Index) {
    let index = last_write_up_to(replica, end);
    (replica.term_at(index).unwrap_or_default(), index)
}

/// The index of the recovery entry, if the log ended with one when the node started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnRecovery(pub(super) Option<Index>);

impl OwnRecovery {
    /// Whether the log still ends with the recovery entry, which means that no leader has extended it.
    pub(super) fn ends_log(self, replica: &RaftReplica) -> bool {
        self.0 == Some(replica.last_index()) && self.is_in_log(replica)
    }

    /// Whether the log has this recovery or an earlier one at `first` or later.
    pub(super) fn is_at_or_after(self, replica: &RaftReplica, first: Index) -> bool {
        (self.0 >= Some(first) && self.is_in_log(replica))
            || replica.log().is_some_and(|log| log.falls_to_term(RECOVERY_TERM, first))
    }

    fn is_in_log(self, replica: &RaftReplica) -> bool {
        self.0.is_some_and(|index| replica.term_at(index) == Some(RECOVERY_TERM))
    }
}

/// The voting rules of a node whose log ends with a recovery entry.
#[derive(Debug, Default)]
pub(super) struct RecoveredVotes {
    recovery: OwnRecovery,
    /// Voters that have missed the recovery, and lack a write of this log.
    behind: BTreeSet<NodeId>,
}

impl RecoveredVotes {
    pub(super) fn new(recovery: OwnRecovery) -> Self {
        Self { recovery, behind: BTreeSet::new() }
    }

    /// Whether this candidate is denied the vote. Raft would grant it to almost any log.
    ///
    /// A candidate whose last term follows a recovery is acceptable. Any other must be a voter in the recovery's
    /// configuration, and must either be recovered too or have this log's last write.
    pub(super) fn denies(&mut self, replica: &RaftReplica, request: &RequestVote) -> bool {
        self.behind.remove(&request.candidate);
        if !self.recovery.ends_log(replica) || is_after_log(replica, request.last_term) {
            return false;
        }
        if !is_voter(replica.configuration(), request.candidate) {
            return true;
        }
        let is_behind = request.last_term != RECOVERY_TERM
            && (request.last_term, request.last_index) < last_write(replica);
        if is_behind {
            self.behind.insert(request.candidate);
        }
        is_behind
    }

    /// For a voter that lacks this log's last write, puts that write into the request as the log's end. The voter would
    /// reject the recovery entry's term of 1, and then nobody could be elected.
    pub(super) fn adjust_request(&self, replica: &RaftReplica, to: NodeId, request: &mut RequestVote) {
        if self.behind.contains(&to) && self.recovery.ends_log(replica) {
            (request.last_term, request.last_index) = last_write(replica);
        }
    }
}
