//! Statistics of the core, taken at one moment between two steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::base::histogram::{Latencies, Latency};
use crate::base::{Index, NodeId, Role, Term, Time};
use crate::codec::client::Failure;
use crate::consensus::ReadLease;
use crate::engine::activity::ActivityMonitor;
use crate::format::verdict::StoredVerdict;
use crate::pages::{Database, Version};

/// What a FOLLOW client still needs of the log.
#[derive(Clone, Copy, Debug)]
pub struct Followed {
    /// The first such entry.
    pub next: Index,
    /// That entry is a part of a transaction which the client has reached, and the client keeps reading.
    pub is_within_parts: bool,
}

/// Limit for counted failure codes; further ones count as code 0. There are far fewer.
const CODES_MAX: usize = 128;

/// What readers on the node's machine may rely on.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaStatus {
    /// The node serves pages, receives entries, and is not installing a snapshot.
    pub is_readable: bool,
    /// Even pinned versions may be wrong.
    pub is_damaged: bool,
    pub applied: Index,
    pub term: Term,
    pub lease: Option<ReadLease>,
    pub witness: Option<crate::codec::client::pages::Witness>,
    /// The node leads, and has applied all that its predecessors committed.
    pub is_ready_leader: bool,
    /// The node has applied all that was committed by then.
    pub up_to_date_at: Option<Time>,
}

/// Counters of clients' requests; [`NodeStats`] explains each.
#[derive(Debug, Default)]
pub(super) struct ClientCounters {
    pub statements: u64,
    pub failures: BTreeMap<u64, u64>,
    pub rolled_back: u64,
    pub refreshed: u64,
    pub reservations: u64,
    pub reservations_unused: u64,
    pub readers_stopped: u64,
    pub writers_waited: Latency,
    pub activity: ActivityMonitor,
}

impl ClientCounters {
    pub fn handle_failure(&mut self, failure: &Failure) {
        let fits = self.failures.len() < CODES_MAX || self.failures.contains_key(&failure.code);
        *self.failures.entry(if fits { failure.code } else { 0 }).or_default() += 1;
    }
}

/// The longest times for which any write lock is currently held, and waited for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockAges {
    pub held: Duration,
    /// A writer that was refused counts until the holder releases the lock.
    pub waited: Duration,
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

/// What the leader knows of another voter or a stand-by.
#[derive(Clone, Copy, Debug)]
pub struct FollowerStats {
    pub id: NodeId,
    /// The last entry that it has confirmed in this term.
    pub stored: Index,
    /// It has answered within an election timeout.
    pub is_in_contact: bool,
    /// It gets no read lease, because it or the leader has delayed commits.
    pub is_lease_withheld: bool,
}

/// What a scrub must find in a node's memory and directory.
#[derive(Debug)]
pub struct StoredState {
    pub databases: Vec<Weak<Database>>,
    pub database_bytes: u64,
    /// The first entry of the log.
    pub oldest: Index,
    /// The last entry that is committed and on this node's disk.
    pub durable: Index,
    /// The last entry that the newest snapshot covers.
    pub snapshot: Index,
    pub snapshots_taken: u64,
    pub is_taking_snapshot: bool,
    /// The databases with pages that are known not to match their checksums.
    pub damaged: Vec<Vec<u8>>,
    pub is_repairing: bool,
}

impl StoredState {
    pub fn database(&self, name: &[u8]) -> Option<Arc<Database>> {
        self.databases.iter().filter_map(Weak::upgrade).find(|database| database.name() == name)
    }
}

/// Statistics of a node.
#[derive(Clone, Debug)]
pub struct NodeStats {
    pub id: NodeId,
    /// Its role in the current configuration; `None` when it is not a member.
    pub role: Option<Role>,
    pub leads: bool,
    /// What verifications have found, if there has been one.
    pub verdict: Option<StoredVerdict>,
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
    /// Empty unless this node leads.
    pub followers: Vec<FollowerStats>,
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
    /// The members that hold a read lease of this leader.
    pub lease_holders: u64,
    /// Reads that waited for a read index.
    pub reads_by_quorum: u64,
    /// Transactions for which the write lock was reserved before their first read.
    pub reservations: u64,
    /// Reservations that ended without a write.
    pub reservations_unused: u64,
    /// Overtaken transactions that could continue, since their reads were still valid on the newest version.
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
    pub dates: ReportedDates,
    /// Messages received from other members.
    pub received: BTreeMap<NodeId, MessageCounts>,
    /// The databases, each as it is after the entry [`Self::applied`].
    pub databases: Vec<(Arc<Database>, Arc<Version>)>,
}

#[cfg(test)]
mod tests {
    use super::{CODES_MAX, ClientCounters};
    use crate::codec::client::Failure;

    #[test]
    fn what_others_can_make_up_does_not_fill_the_memory() {
        let mut counters = ClientCounters::default();
        for number in 1..=5000 {
            counters.handle_failure(&Failure::new(number, "x"));
        }
        assert_eq!(counters.failures.len(), CODES_MAX + 1);
        assert_eq!(counters.failures.values().sum::<u64>(), 5000);
    }
}

/// What a front end and an archiver have told the node, which only repeats it in reports and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportedDates {
    pub expiry: crate::codec::client::front_end::Expiry,
    pub archive: crate::codec::client::archived::Archived,
}
