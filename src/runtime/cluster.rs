//! Requests to other nodes of the cluster, as a client of theirs.

pub mod client;
pub mod describe;
