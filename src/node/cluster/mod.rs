//! The cluster as one node sees it: members, roles, connections, leader.

pub mod admission;
mod frozen_members;
pub(in crate::node) mod identity;
pub(in crate::node) mod leader_monitor;
mod member_log;
pub(in crate::node) mod membership;
pub(in crate::node) mod peers;
pub(in crate::node) mod roles;
