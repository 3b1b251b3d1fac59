//! Raft: `raft-rs` behind our events and effects, with the C library's rules for configurations and
//! elections.
//!
//! [`Consensus`] is a sans-io state machine. Proposals, time, persistence and application come in through
//! `handle_*` and [`Consensus::propose`]; afterwards [`Consensus::poll_effect`] is called until it returns
//! `None`. Proposals made before that call leave in one [`Effect::Persist`].
//!
//! # Who owns what?
//!
//! `Consensus` (`adapter`) routes events and fixes the order of steps. Its parts own the state, in private fields. A
//! part reads or drives the `RaftReplica`, gets what else it needs as arguments, and returns effects or decisions.
//!
//! | Part | File | Owns |
//! |---|---|---|
//! | `RaftReplica` | `replica` | raft-rs or the reason why it stopped, the log, the configurations |
//! | `Clock` | `timer` | the time and the next tick |
//! | `VisibleRole` | `role` | the announced role, and the state of a full disk |
//! | `Leader` | `leader` | a term's peers, snapshots to peers, `lease`, `read_index`, `known_peers`, granted `read_leases` |
//! | `Follower` | `inbound` | a leader's snapshot, conflicts between leaders, `divergence`, `lineage`, `staleness`, its read lease |
//! | `Elections` | `votes` | the `promise` not to vote, and `failover` |
//! | `PendingChanges` | `membership_change` | the promotion and the transfer under way |
//! | `Persistence` | `ready` | work for the disk, and the messages that wait for that work |
//! | `Application` | `application` | how far committed entries are handed out and applied |
//! | `StallDetector` | `disk_stall` | how long disk and SQLite have made no progress |
//! | `CommitWatch` | `commit_watch` | since when the leader's entries wait for a commit |
//! | `Inheritance` | `inheritance` | whether the log is that of a lone node with another ID |
//! | `Addresses` | `addresses` | the addresses of callers and of moved members |
//!
//! # Contract with the disk
//!
//! - [`Effect::Persist`]s are performed in ticket order. Within one, the order is truncation, metadata, entries, and
//!   all must be durable before [`Consensus::handle_persisted`]. Reporting a ticket implies all earlier ones.
//! - Once a ticket has failed because the disk is full, *every* later one must fail without writing anything, until one
//!   has a `truncate_from`. That ticket was issued after this state machine learnt of the failure.
//!
//! # When the log cannot be written
//!
//! An (index, term) pair never identifies two different entries, even if the first was lost:
//!
//! - A failed write or sync makes this node permanently *unavailable*.
//! - A full disk is different. All entries that were not durable are dropped, including any configuration among them.
//!   The term and vote are kept in memory, and are rewritten before anything that depends on them is sent. raft-rs
//!   restarts as a follower on the durable part of the log, so it never again appends in the term that it led. Then,
//!   - the only voter continues to *lead* as far as readers are concerned, with all that is durable, since no
//!     other node can. It does so also just after a start, without an entry of its own term.
//!     [`Effect::OutOfSpace`] names the first index that is lost, and proposals are refused with
//!     [`ConsensusError::OutOfSpace`]. From time to time, and at [`Consensus::handle_space_available`], it
//!     campaigns into the next term. When the entry that begins that term is durable, proposals are accepted
//!     again, and [`Effect::BecameLeader`] reports it;
//!   - any other leader steps down ([`Effect::BecameFollower`]), since others may hold and commit what it
//!     lost. It starts no election until there may be disk space again. As a follower it acknowledges nothing, and
//!     the leader sends again. That includes entries which it had applied ahead of its disk: they stay applied,
//!     and are not handed out twice ([`Consensus::may_lack_applied`]).
//!
//! # What is not here
//!
//! Messages arrive decoded through [`Consensus::handle_peer`], and leave unencoded in [`Effect::Send`]. Snapshot data
//! is streamed from file to file, and never passes through this module.

mod adapter;
mod addresses;
mod application;
mod commit_watch;
mod common_prefix;
mod common_write;
mod disk_stall;
mod divergence;
mod election_wait;
mod failover;
mod history;
mod inbound;
mod inheritance;
mod known_peers;
mod last_majority;
mod leader;
mod lease;
mod lineage;
mod log_view;
mod logger;
pub mod membership;
mod membership_change;
mod other_disks;
mod outbound;
mod part_takers;
mod partial_appends;
mod promise;
mod read_index;
mod read_leases;
mod ready;
mod recovered_voters;
mod recovery;
mod replica;
mod role;
mod seeded_bugs;
mod staleness;
mod start;
#[cfg(test)]
mod tests;
mod timer;
mod votes;

use std::time::Duration;

pub use adapter::Consensus;
pub use failover::Probed;
pub use inbound::Offer;
pub use leader::snapshot_pause;
pub use membership_change::{Change, Started};
pub use read_index::ReadIndexId;
pub use read_leases::ReadLease;
pub use seeded_bugs::SeededBug;
pub use votes::LeaderLoss;

use crate::base::{Entry, Index, Lineage, NodeId, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::codec::peer::Message;

/// Settings that do not change while the node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub id: NodeId,
    /// Its address, for log lines only.
    pub address: String,
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// Elections start between once and twice this time without a leader.
    pub election_timeout: Duration,
    pub reads: Reads,
    /// Determines all randomness of this node.
    pub seed: u64,
}

/// How a leader confirms that it still leads before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// By its lease, which relies on clocks. Without one, as with `Quorum`.
    #[default]
    Lease,
    /// By a round trip to a majority. The node asks for no promises, but makes them for a leader that does.
    Quorum,
}

/// The content of the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub term: Term,
    /// The stored vote; 0 for none.
    pub voted_for: NodeId,
    pub snapshot: Option<SnapshotMeta>,
    /// The index of the first of `entries`.
    pub first_index: Index,
    /// The log. Entries before the snapshot's index may be among them.
    pub entries: Vec<Entry>,
    /// The newest configuration of log and snapshot; without nodes when there is none.
    pub configuration: Configuration,
    /// The index of its entry; 0 when there is none.
    pub configuration_index: Index,
    /// Whether it is known to be committed: entry 1, or covered by the snapshot.
    pub configuration_committed: bool,
    /// Whether this very start wrote entry 1 into an empty directory.
    pub bootstrapped_now: bool,
    /// Term and index of the last entry that the log held before its disk lost some.
    pub lacks: Option<(Term, Index)>,
    /// Whether the last entry is that of a recovery.
    pub ends_with_recovery: bool,
    /// The reason of an earlier [`Effect::Diverged`]. The node is then unavailable from its start, and writes nothing.
    pub divergence: Option<String>,
    /// Whether an [`Effect::EraseLog`] was interrupted.
    pub is_being_erased: bool,
    /// The value of the last [`Effect::StoreLineage`].
    pub lineage: Lineage,
}

/// The reason why a proposal was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsensusError {
    /// This node does not lead, or is about to hand leadership over.
    NotLeader,
    /// This node has stopped taking part.
    Unavailable,
    /// Another configuration change is not committed yet.
    ChangePending,
    /// The disk is full.
    OutOfSpace,
    /// Too many bytes are uncommitted: with this entry they would not fit one message. Try later.
    Backlog,
}

/// The reason why an [`Effect::Persist`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistFailure<'a> {
    /// The disk is full. At most the term, vote or truncation became durable.
    NoSpace,
    /// The state of the disk is unknown, for this reason. The node becomes unavailable.
    Fatal(&'a str),
}

/// Work for the caller.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Make this durable, in order of tickets, then call [`Consensus::handle_persisted`].
    Persist {
        ticket: u64,
        /// First drop all entries from this index on; there may be none.
        truncate_from: Option<Index>,
        /// The entries to append.
        entries: Vec<Entry>,
        /// The term and vote to store.
        metadata: Option<(Term, NodeId)>,
    },
    /// Apply these committed entries, then call [`Consensus::handle_applied`]. Barriers and configurations
    /// are among them. A majority has them on disk, which need not include a leader itself.
    Apply {
        /// The entries, without gaps between one effect and the next.
        entries: Vec<Entry>,
    },
    /// Send this to a peer.
    Send {
        to: NodeId,
        /// The peer's address in the configuration or, for a response, the one that it reported when it connected.
        address: String,
        message: Message,
    },
    /// Send the newest snapshot to a peer that is too far behind for entries; answered by
    /// [`Consensus::handle_snapshot_sent`].
    SendSnapshot {
        to: NodeId,
        address: String,
        /// The term of this leadership.
        term: Term,
        meta: SnapshotMeta,
    },
    /// A peer needs entry `covering`, which cannot be sent to it. Take a snapshot that covers it, now if
    /// possible. Repeated for as long as the peer asks.
    SnapshotWanted { covering: Index },
    /// Read these entries from the segments, for a peer that lags or to apply them; answered by
    /// [`Consensus::handle_entries_read`].
    ReadEntries { first: Index, last: Index },
    /// All reads up to this one may be answered. This node was still the leader after they arrived, and has applied
    /// everything that was committed at that time.
    ReadsReady { up_to: ReadIndexId },
    /// Connect to this peer, unless there is a connection: messages for it may follow soon.
    Connect { to: NodeId, address: String },
    /// Ask this node on a new connection whether it leads; answered by [`Consensus::handle_probed`].
    ProbeLeader { probe: u64, id: NodeId, address: String },
    /// This node leads `term`. After another such effect, or after [`Effect::OutOfSpace`], it means that
    /// proposals are accepted again.
    BecameLeader { term: Term },
    /// This node follows. If it led before, its uncommitted proposals may be lost.
    BecameFollower {
        term: Term,
        /// The leader, once known.
        leader: Option<NodeId>,
    },
    /// The disk is full. This node continues to serve reads as the leader, but all proposals from `lost_from` on are
    /// lost, and new ones are refused until the next [`Effect::BecameLeader`].
    OutOfSpace {
        /// The first index that is lost.
        lost_from: Index,
    },
    /// The promotion that [`Consensus::request_change`] started has ended, with an entry or without.
    PromotionEnded {
        /// The node that was to be promoted.
        id: NodeId,
        /// The entry, which is still to be committed; or why there is none.
        outcome: Result<(Index, Term), membership::ChangeError>,
    },
    /// The transfer that [`Consensus::transfer`] started is over.
    TransferEnded {
        /// The node that was to lead.
        target: NodeId,
        /// Whether this node has stopped leading. If so, the target is usually the new leader.
        given_up: bool,
    },
    /// Applied entries that changed no database were dropped from the log. This entry is now the last applied one.
    Rewound { index: Index, term: Term },
    /// After all earlier work for the disk, keep a copy of the log and its snapshot for the operator. Answered by
    /// [`Consensus::handle_copied`].
    KeepCopy { reason: String },
    /// After all earlier work for the disk, delete the log and its snapshots, then store term 1 without a vote. Answered by
    /// [`Consensus::handle_erased`].
    EraseLog,
    /// Store this for [`Restored::lineage`], before any later work for the disk.
    StoreLineage(Lineage),
    /// The cluster has continued with a different history. Store the reason for [`Restored::divergence`].
    /// [`Effect::Unavailable`] follows.
    Diverged { reason: String },
    /// This node has stopped taking part; no other effect follows.
    Unavailable { text: String },
}
