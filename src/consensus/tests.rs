//! Consensus driven by a disk that answers late, crashes and runs full, and by peers made of the same code.

mod ahead;
mod application;
mod arbitrary_peers;
mod c_node;
mod cluster;
mod commits;
mod divergence;
mod failover;
mod harness;
mod leases;
mod legacy_peers;
mod members;
mod odd;
mod partial_appends;
mod peers;
mod raft_rs;
mod random;
mod reads;
mod records;
mod room;
mod simulation;
mod single;
mod snapshots;
mod stuck;
mod wire;
