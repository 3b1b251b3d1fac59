//! Connections that a leader keeps between the rounds of role management, so that an idle cluster does not dial.
//!
//! They only save dials: a member counts as silent only if a new connection fails too. But an old connection
//! does not show that a new one would work, for example after a certificate has expired or was revoked. So
//! they are renewed in turn, and none is used while a member may have to be replaced.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{DescribeClient, Outcome, RunningRequest};
use crate::base::limits::KEPT_CONNECTIONS_MAX;
use crate::base::{NodeId, lock};
use crate::codec::membership::Server;
use crate::runtime::cluster::client::{AskError, Budget, Client};

/// Timeout for a request on a kept connection. The remaining time is used to retry on a new one. The member
/// may have another IP address by now, or a firewall may have forgotten the connection.
const KEPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The oldest connection is replaced once in this many rounds, regardless of the number of members.
const RENEWAL_ROUNDS: u64 = 15;

/// The pool of kept connections. They are closed when the last clone is dropped.
#[derive(Clone, Default)]
pub struct KeptConnections(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    idle: BTreeMap<NodeId, Kept>,
    round: u64,
    descriptor_limit: u64,
}

struct Kept {
    client: Client,
    /// The round in which it was opened.
    opened: u64,
}

impl KeptConnections {
    /// Closes the connections that this round must not use. `unheard`: members that do not answer the leader's appends.
    /// While there is one, all are dialled: its replacement must accept a new connection.
    pub fn begin_round(&self, servers: &[Server], unheard: &[NodeId], descriptor_limit: u64) {
        let mut state = lock(&self.0);
        state.round += 1;
        state.descriptor_limit = descriptor_limit;
        state.idle.retain(|id, kept| {
            let is_listed = servers.iter().any(|it| it.id == *id && it.address == kept.client.address());
            is_listed && unheard.is_empty()
        });
        if state.round.is_multiple_of(RENEWAL_ROUNDS)
            && let Some((&oldest, _)) = state.idle.iter().min_by_key(|(_, kept)| kept.opened)
        {
            state.idle.remove(&oldest);
        }
    }

    fn take(&self, id: NodeId) -> Option<Kept> {
        lock(&self.0).idle.remove(&id)
    }

    fn add(&self, id: NodeId, client: Client) {
        let opened = lock(&self.0).round;
        self.put_back(id, Kept { client, opened });
    }

    /// These connections are optional, so they are closed once the process uses half of its descriptors.
    fn put_back(&self, id: NodeId, kept: Kept) {
        let mut state = lock(&self.0);
        let has_room = kept.client.lowest_free_descriptor().is_some_and(|it| it < state.descriptor_limit / 2);
        if has_room && state.idle.len() < KEPT_CONNECTIONS_MAX {
            state.idle.insert(id, kept);
        }
    }
}

impl DescribeClient {
    /// The same client, whose requests for metadata and reports use and keep these connections.
    #[must_use]
    pub fn keeping(self, kept: KeptConnections) -> Self {
        Self { kept: Some(kept), ..self }
    }

    /// Asks a member on its kept connection, and on a new one if there is none or that fails.
    pub(super) fn ask_member<R>(
        &self,
        id: NodeId,
        request: RunningRequest,
        budget: &Budget,
        question: impl Fn(&mut Client, &Budget) -> Result<R, AskError>,
    ) -> Outcome<R> {
        if let Some(connections) = &self.kept
            && let Some(mut kept) = connections.take(id)
            && let Ok(answer) = question(&mut kept.client, &budget.at_most(KEPT_TIMEOUT))
        {
            connections.put_back(id, kept);
            return Some(Ok(answer));
        }
        self.run(request, budget, |mut client, budget, _| {
            let answer = question(&mut client, budget)?;
            if let Some(connections) = &self.kept {
                connections.add(id, client);
            }
            Ok(answer)
        })
    }
}

#[cfg(test)]
mod tests;
