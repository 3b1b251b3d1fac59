//! Follower reads: reads on a node that does not lead, for clients whose OPEN requested that.
//!
//! Such a read sees what is applied here: a committed state, and never an older one than the same connection
//! saw before. It is refused with "not leader" when the staleness of this state is above the limit or
//! unknown. Statements that write are always refused, at the latest by the page store.
//!
//! A connection that was opened while this node led is closed when the leadership ends. One that was opened
//! on a follower stays open when the node becomes leader, and is served like all others from then on.

use super::context::Context;
use crate::base::Role;
use crate::codec::client::{Failure, failure};

/// Checks whether this node, which does not lead, may serve a client now. `is_wanted`: the client's OPEN requested
/// follower reads.
pub(super) fn check_follower_reads(is_wanted: bool, node: &Context<'_>) -> Result<(), Failure> {
    if !is_wanted {
        return Err(failure::NOT_LEADER);
    }
    let role = node.consensus.configuration().get(node.config.id()).map(|server| server.role);
    if node.replica.unavailable().is_some() {
        return Err(not_leader("this node is unavailable: its log says why"));
    }
    if matches!(role, None | Some(Role::Spare)) {
        return Err(not_leader("this node is a spare, or not a member: it receives no data"));
    }
    if node.is_installing {
        return Err(not_leader("a snapshot is being installed here"));
    }
    let limit = node.config.read_age_max();
    match node.consensus.up_to_date_at().map(|at| node.now.since(at)) {
        Some(age) if age <= limit => Ok(()),
        Some(age) => Err(not_leader(&format!(
            "data here may be {} ms old: at most {} ms are allowed",
            age.as_millis(),
            limit.as_millis()
        ))),
        None => Err(not_leader("this node has not caught up with a leader since it started")),
    }
}

pub(super) fn not_leader(text: &str) -> Failure {
    Failure::new(failure::NOT_LEADER.code, format!("not leader, and {text}"))
}
