//! A read-only view of the node.

use super::config::CoreConfig;
use super::replica::DataReplica;
use crate::base::Time;
use crate::consensus::Consensus;

/// The node at one moment, for owners that only read it.
#[derive(Clone, Copy)]
pub(super) struct NodeStatus<'a> {
    pub config: &'a CoreConfig,
    pub consensus: &'a Consensus,
    pub replica: &'a DataReplica,
    pub now: Time,
}
