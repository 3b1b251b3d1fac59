//! Terms after a recovery. The members that it left out may have seen later elections than the survivors. They would take
//! the recovered leader for a deposed one, and one index and term could name two entries. So a recovered log goes on in a
//! term far above all earlier ones.

use super::replica::RaftReplica;
use crate::base::Term;

/// More elections than a member can have missed.
const TERM_STEP: u64 = 1_000_000;

/// The term in which a recovered log with this highest term starts. It is rounded, so that members with unequal logs agree,
/// and one that starts late deposes nobody.
pub(super) fn first_term(highest: Term) -> Term {
    Term((highest.0 / TERM_STEP + 1).saturating_mul(TERM_STEP))
}

/// Whether a leader of this term goes on from a recovery, of which this log has no later entry.
pub(super) fn is_after_log(replica: &RaftReplica, term: Term) -> bool {
    replica.log().is_some_and(|log| term >= first_term(log.highest_term()))
}
