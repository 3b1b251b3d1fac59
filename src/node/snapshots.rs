//! Snapshots in the core: when one is written, and how a leader's one replaces log and databases.

pub(in crate::node) mod create;
pub(in crate::node) mod install;
pub mod policy;
pub mod retention;
