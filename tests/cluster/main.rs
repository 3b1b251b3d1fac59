//! Clusters of several nodes in one process: elections, replication, membership, and their effects on
//! clients.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "clients in threads, waiting for conditions")]

#[path = "../support/mod.rs"]
mod support;

mod addresses;
mod claims;
mod damage;
mod failover;
mod follower_reads;
mod leadership;
mod leases;
mod linearizable_reads;
mod links;
mod liveness;
mod members;
mod memory_budget;
mod pages;
mod recovery;
mod roles;
mod servers;
mod snapshots;
mod wire;
mod writers;

/// The database of most tests.
const NAME: &str = "test";

/// The error of a node that does not lead.
const NOT_LEADER: (u64, &str) = (10250, "not leader");

/// The error of a request that was under way when leadership was lost.
const LEADERSHIP_LOST: (u64, &str) = (10506, "leadership lost");

#[track_caller]
fn refused(answer: support::client::Answer, (code, text): (u64, &str)) {
    assert_eq!(answer.failure(), (code, text.to_owned()));
}
