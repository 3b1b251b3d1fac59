//! Frozen members: ends transactions that hold the write lock for a program whose machine has stopped.
//!
//! Programs usually run beside a node, and a frozen machine closes no connection. Proxies hide where a client runs, so
//! the evidence is the time: a member and a client fell silent together. Such a client loses the write lock after
//! seconds instead of the idle timeout. Clients that have sent anything since, or may be reading a large result, keep the
//! usual timeout, and so do all while members answer or are known to be down.

use std::time::Duration;

use super::peers::Peers;
use crate::base::{Role, Time};
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::node::config::CoreConfig;
use crate::node::status::NodeStatus;

/// Silence after which a member with an open connection counts as frozen, unless the election timeout is longer.
const SILENCE_MIN: Duration = Duration::from_secs(4);

/// How long a program may have sent requests after its node's last message, unless two heartbeats are longer.
const SKEW_MIN: Duration = Duration::from_secs(1);

/// How long a client may idle with the write lock that it has waited for since before the freeze. Most such clients
/// are alive, but each frozen one delays all others by this time.
const GRACE: Duration = Duration::from_millis(500);

/// The clients that have idled with a write lock for the grace time while others wait, unless idle transactions are
/// never rolled back.
pub(in crate::node) fn suspects(
    databases: &Databases,
    config: &CoreConfig,
    now: Time,
) -> Vec<(DatabaseId, ConnectionId)> {
    if config.timeouts.idle.is_none() {
        return Vec::new();
    }
    let idle = databases.idle_holders().filter(|(.., since)| now.since(*since) >= GRACE);
    idle.map(|(db, conn, _)| (db, conn)).collect()
}

/// The latest time at which a frozen member's machine can have stopped. `None` if there is no such member, or if
/// no majority is heard: then the fault may be this node's.
pub(in crate::node) fn frozen_since(peers: &Peers, node: NodeStatus<'_>) -> Option<Time> {
    let config = &node.config.consensus;
    let is_recent = |at: &Time| node.now.since(*at) < config.election_timeout.max(SILENCE_MIN);
    let heard = |id| peers.last_received(id);
    let members = node.consensus.configuration();
    let answering =
        members.voters().filter(|it| it.id == config.id || heard(it.id).is_some_and(|at| is_recent(&at)));
    if answering.count() <= members.voters().count() / 2 {
        return None;
    }
    // Spares get no heartbeats to answer.
    let replicas = members.servers.iter().filter(|server| server.role != Role::Spare);
    let last = replicas.filter_map(|server| heard(server.id)).filter(|at| !is_recent(at)).max()?;
    Some(last.after(SKEW_MIN.max(2 * config.heartbeat)))
}
