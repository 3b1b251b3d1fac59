//! Frozen members: ends transactions that hold the write lock for a program whose machine has stopped.
//!
//! Programs usually run beside a node, and a frozen machine closes no connection. Proxies hide where a client runs, so
//! the evidence is the time: a member and a client fell silent together. Such a client loses the write lock after
//! seconds instead of the idle timeout. Clients that have sent anything since keep the usual timeout, and so do all
//! while members answer or are known to be down.

use std::time::Duration;

use crate::base::{Role, Time};
use crate::node::core::Core;

/// Silence after which a member with an open connection counts as frozen, unless the election timeout is longer.
const SILENCE_MIN: Duration = Duration::from_secs(4);

/// How long a program may have sent requests after its node's last message, unless two heartbeats are longer.
const SKEW_MIN: Duration = Duration::from_secs(1);

/// How long a client may idle with the write lock that it has waited for since before the freeze. Most such clients
/// are alive, but each frozen one delays all others by this time.
const GRACE: Duration = Duration::from_millis(500);

impl Core {
    /// Rolls back idle transactions that keep others waiting, if their clients fell silent with a member.
    pub(in crate::node) fn release_frozen_locks(&mut self, now: Time) {
        let idle = self.databases.idle_holders().filter(|(.., since)| now.since(*since) >= GRACE);
        let idle: Vec<_> = idle.filter(|_| self.config.timeouts.idle.is_some()).collect();
        for (db, conn, _) in idle {
            let last_request = self.clients.get(&conn).map(|client| client.last_received);
            if last_request.zip(self.frozen_since(now)).is_some_and(|(last, frozen)| last <= frozen)
                && let Some(state) = self.databases.get_mut(db)
            {
                state.queue.handle_activity(conn);
                self.roll_back_idle(conn, db, now);
            }
        }
    }

    /// The latest time at which a frozen member's machine can have stopped. `None` if there is no such member, or if
    /// no majority is heard: then the fault may be this node's.
    fn frozen_since(&self, now: Time) -> Option<Time> {
        let config = &self.config.consensus;
        let is_recent = |at: &Time| now.since(*at) < config.election_timeout.max(SILENCE_MIN);
        let heard = |id| self.inbound.values().filter(|it| it.id() == id).map(|it| it.last_received()).max();
        let members = self.consensus.configuration();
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
}
