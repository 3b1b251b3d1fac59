//! Statistics of the core, taken at one moment between two steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::core::Core;
use crate::base::histogram::{Latencies, Latency};
use crate::base::{FlightRecorder, Index, NodeId, Role, Term};
use crate::codec::client::Failure;
use crate::codec::membership::Configuration;
use crate::pages::{Database, Version, View};

/// Limit for counted failure codes; further ones count as code 0. There are far fewer.
const CODES_MAX: usize = 128;

/// Counters of the core.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) statements: u64,
    pub(super) elections_won: u64,
    leader: Option<(Term, NodeId)>,
    leaders: u64,
    entries: u64,
    entry_bytes: u64,
    failures: BTreeMap<u64, u64>,
    pub(super) rolled_back: u64,
    pub(super) reads_at_once: u64,
    pub(super) reads_by_quorum: u64,
    pub(super) refreshed: u64,
    pub(super) reservations: u64,
    pub(super) reservations_unused: u64,
    pub(super) snapshots: Snapshots,
    pub(super) writers_waited: Latency,
    /// Messages received from members.
    received: BTreeMap<NodeId, MessageCounts>,
}

/// Counters of snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    /// Snapshots of this node's databases.
    pub taken: u64,
    /// Snapshots of them that failed.
    pub failed: u64,
    /// Snapshots received from a leader and installed.
    pub received: u64,
    /// Attempts to send a snapshot to another server, with any result.
    pub sent: u64,
}

/// Messages in one direction between this node and another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    pub messages: u64,
    /// Bytes of any kind.
    pub bytes: u64,
}

impl Counters {
    pub(super) fn handle_applied(&mut self, bytes: usize) {
        self.entries += 1;
        self.entry_bytes = self.entry_bytes.saturating_add(bytes as u64);
    }

    pub(super) fn handle_failure(&mut self, failure: &Failure) {
        let room = self.failures.len() < CODES_MAX || self.failures.contains_key(&failure.code);
        *self.failures.entry(if room { failure.code } else { 0 }).or_default() += 1;
    }

    pub(super) fn handle_leader(&mut self, term: Term, leader: Option<NodeId>) {
        if let Some(leader) = leader
            && self.leader.replace((term, leader)) != Some((term, leader))
        {
            self.leaders += 1;
        }
    }

    /// Only for members: any client may claim any id.
    fn handle_received(&mut self, from: NodeId, messages: u64, bytes: usize) {
        let received = self.received.entry(from).or_default();
        received.messages += messages;
        received.bytes = received.bytes.saturating_add(bytes as u64);
    }

    /// The configuration has changed: counts end with the member.
    pub(super) fn forget_removed(&mut self, members: &Configuration) {
        self.received.retain(|id, _| members.get(*id).is_some());
    }
}

/// Statistics of a node.
#[derive(Clone, Debug)]
pub struct NodeStats {
    pub id: NodeId,
    /// Its role in the current configuration; `None` when it is no member.
    pub role: Option<Role>,
    pub leads: bool,
    /// The reason why the node gave up and serves no client any more, if it did.
    pub unavailable: Option<String>,
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The last entry known to be committed.
    pub commit: Index,
    /// The last entry that was applied.
    pub applied: Index,
    /// The first entry of the log.
    pub first: Index,
    pub last: Index,
    /// The last entry that the newest snapshot covers.
    pub snapshot: Index,
    /// Size of the log's entries in bytes.
    pub log_bytes: u64,
    /// The part of `log_bytes` that is in memory.
    pub log_cached_bytes: u64,
    /// The servers of the current configuration.
    pub servers: Vec<NodeId>,
    pub clients: u64,
    /// Connections that other servers opened.
    pub inbound: u64,
    /// Prepared statements of all clients.
    pub prepared: u64,
    /// Clients that wait for the write lock.
    pub writers_waiting: u64,
    pub writers_waited: Latencies,
    /// Transactions that are finished but not committed yet.
    pub uncommitted: u64,
    /// Transactions committed while this node led.
    pub commits: u64,
    /// Time from the proposal of their entries to the commit.
    pub commit_latency: Latencies,
    /// Statements that clients requested.
    pub statements: u64,
    pub failures: BTreeMap<u64, u64>,
    /// Idle transactions that were rolled back for waiting writers.
    pub rolled_back: u64,
    /// Reads that the lease confirmed, or that needed no confirmation since no other node votes.
    pub reads_at_once: u64,
    /// Reads that waited for a read index.
    pub reads_by_quorum: u64,
    /// Transactions for which the write lock was reserved before their first read.
    pub reservations: u64,
    /// Reservations that ended without a write.
    pub reservations_unused: u64,
    /// Overtaken transactions that went on, since their reads held on the newest version.
    pub refreshed: u64,
    /// Readers that were stopped because they kept too much memory.
    pub readers_stopped: u64,
    /// Elections that this node won.
    pub elections_won: u64,
    /// Leader changes, including those to this node.
    pub leaders: u64,
    pub entries: u64,
    pub entry_bytes: u64,
    pub snapshots: Snapshots,
    pub expiry: crate::codec::client::front_end::Expiry,
    /// Messages received from other members.
    pub received: BTreeMap<NodeId, MessageCounts>,
    /// The databases, each as it is after the entry [`Self::applied`].
    pub databases: Vec<(Arc<Database>, Arc<Version>)>,
}

impl Core {
    /// The current statistics.
    #[must_use]
    pub fn stats(&self) -> NodeStats {
        let (consensus, counters) = (&self.consensus, &self.counters);
        let configuration = consensus.configuration();
        let (commits, commit_latency) = self.proposer.committed();
        let databases = self.databases.iter();
        let pinned = databases.map(|(_, it)| (Arc::clone(&it.database), it.database.pin(View::Committed)));
        NodeStats {
            id: self.config.consensus.id,
            role: configuration.get(self.config.consensus.id).map(|own| own.role),
            leads: self.is_leading(),
            unavailable: self.unavailable().map(str::to_owned),
            term: consensus.term(),
            leader: consensus.leader(),
            commit: consensus.commit_index(),
            applied: self.applied_index(),
            first: consensus.first_index(),
            last: consensus.last_index(),
            snapshot: consensus.snapshot().map_or(Index(0), |meta| meta.index),
            log_bytes: consensus.log_bytes(),
            log_cached_bytes: consensus.cached_bytes() as u64,
            servers: configuration.servers.iter().map(|server| server.id).collect(),
            clients: self.clients.len() as u64,
            inbound: self.inbound.len() as u64,
            prepared: self.clients.values().map(|client| client.prepared.len() as u64).sum(),
            writers_waiting: self.databases.iter().map(|(_, it)| it.queue.waiting() as u64).sum(),
            writers_waited: counters.writers_waited.read(),
            uncommitted: self.databases.iter().map(|(_, it)| it.database.speculative_count() as u64).sum(),
            commits,
            commit_latency,
            statements: counters.statements,
            failures: counters.failures.clone(),
            rolled_back: counters.rolled_back,
            reads_at_once: counters.reads_at_once,
            reads_by_quorum: counters.reads_by_quorum,
            refreshed: counters.refreshed,
            reservations: counters.reservations,
            reservations_unused: counters.reservations_unused,
            readers_stopped: self.readers_stopped(),
            elections_won: counters.elections_won,
            leaders: counters.leaders,
            entries: counters.entries,
            entry_bytes: counters.entry_bytes,
            snapshots: counters.snapshots,
            expiry: self.expiry,
            received: counters.received.clone(),
            databases: pinned.collect(),
        }
    }

    /// The node's last events, to find the cause of a failure.
    #[must_use]
    pub fn recorder(&self) -> &FlightRecorder {
        &self.recorder
    }

    /// Counts what another server has sent, if that is a member.
    pub(super) fn note_received(&mut self, from: NodeId, messages: u64, bytes: usize) {
        if self.is_member(from) {
            self.counters.handle_received(from, messages, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CODES_MAX, Counters};
    use crate::base::{NodeId, Term};
    use crate::codec::client::Failure;

    #[test]
    fn what_others_can_make_up_does_not_fill_the_memory() {
        let mut counters = Counters::default();
        for number in 1..=5000 {
            counters.handle_failure(&Failure::new(number, "x"));
        }
        assert_eq!(counters.failures.len(), CODES_MAX + 1);
        assert_eq!(counters.failures.values().sum::<u64>(), 5000);
    }

    #[test]
    fn a_leader_counts_once_per_term() {
        let mut counters = Counters::default();
        for (term, leader) in [(1, None), (1, Some(2)), (1, None), (1, Some(2)), (2, Some(2)), (3, Some(1))] {
            counters.handle_leader(Term(term), leader.map(NodeId));
        }
        assert_eq!(counters.leaders, 3);
    }
}
