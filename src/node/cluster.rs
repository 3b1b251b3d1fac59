//! The cluster as one node sees it: members, roles, connections, leader.

pub mod admission;
pub(in crate::node) mod frozen_members;
mod impostors;
pub(in crate::node) mod leader_monitor;
pub(in crate::node) mod membership;
pub(in crate::node) mod peers;
