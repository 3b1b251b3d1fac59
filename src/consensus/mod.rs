//! Raft: `raft-rs` behind our events and effects, with the C library's rules for configurations and
//! elections.
//!
//! [`Consensus`] is a sans-io state machine. Proposals, time, persistence and application come in through
//! `handle_*` and [`Consensus::propose`]; afterwards [`Consensus::poll_effect`] is called until it returns
//! `None`. Proposals made before that call leave in one [`Effect::Persist`].
//!
//! # Where is the method?
//!
//! `impl Consensus` stands in these files:
//!
//! - `adapter`: `new`, `propose`, `handle_applied`, `compact`, and every call into raft-rs
//! - `ready`: `poll_effect`, `handle_persisted`
//! - `timer`: `note_time`, `handle_time`, `poll_timeout`
//! - `inbound`: `handle_peer`, and in it `handle_append`, `handle_timeout_now`
//! - `append_results`: `handle_append_result`
//! - `votes`: `handle_vote_request`, `handle_vote_result`
//! - `outbound`: `handle_send_failed`, `handle_entries_read`
//! - `legacy_peers`: `handle_peer_connected`
//! - `partial_appends`: where appends to lagging peers may end
//! - `commit_broadcast`: when followers get the commit index
//! - `application`: `handle_committed`
//! - `read_index`: `request_read`, `handle_label_answer`
//! - `lease`: `has_lease`; `promise`: the follower's side, and `handle_stop`
//! - `failover`: `handle_peer_closed`, `handle_probed`
//! - `staleness`: the age of a follower's data
//! - `membership_change`: `request_change`, `transfer`, `handle_leadership_lost`
//! - `snapshots`: `handle_snapshot_*`, `handle_tail_lost`
//! - `disk_full`: `handle_persist_failed`, `handle_space_available`, `handle_room`, `handle_other_leader`
//! - `full_followers`: `lacks_storing_majority`
//! - `disk_stall`: `handle_sql_waits`
//! - `status`: getters
//!
//! # Contract with the disk
//!
//! - [`Effect::Persist`]s are carried out in the order of their tickets; within one: truncation, then
//!   metadata, then entries, all durable before [`Consensus::handle_persisted`]. A later ticket may be
//!   reported alone: it speaks for all before it.
//! - After a ticket failed because the disk is full, *every* later one fails too (nothing of it is written),
//!   up to the first with a `truncate_from`: that one was made after this state machine knew of the failure.
//!
//! # When the log cannot be written
//!
//! An (index, term) is never used for two different entries, also not when the first was lost:
//!
//! - A failed write or sync makes this node *unavailable*, for good.
//! - A full disk is different. All entries that were not durable are dropped, with the configuration that one
//!   of them may have brought. Terms and votes are kept in memory and written again before anything that
//!   depends on them leaves. raft-rs starts anew, as a follower, on the durable rest of the log: it will
//!   never again append in the term it led. Then,
//!   - the only voter goes on to *lead* as far as readers are concerned, with all that is durable, since no
//!     other node can. It does so also just after a start, without an entry of its own term.
//!     [`Effect::OutOfSpace`] names the first index that is lost, and proposals are refused with
//!     [`ConsensusError::OutOfSpace`]. From time to time, and at [`Consensus::handle_space_available`], it
//!     campaigns into the next term. When the entry that begins that term is durable, proposals are accepted
//!     again, and [`Effect::BecameLeader`] reports it;
//!   - any other leader steps down ([`Effect::BecameFollower`]), since others may hold and commit what it
//!     lost. It starts no election until there may be room again. As a follower it acknowledges nothing, and
//!     the leader sends again.
//!
//! # What is not here
//!
//! Decoding and encoding: messages come in decoded through [`Consensus::handle_peer`] and go out in
//! [`Effect::Send`]. The data of snapshots: they go from file to file without this module.

mod adapter;
mod append_results;
mod application;
mod commit_broadcast;
mod contact;
mod disk_full;
mod disk_stall;
mod failover;
mod full_followers;
mod inbound;
mod known_peers;
mod lease;
mod legacy_peers;
mod log_view;
mod logger;
pub mod membership;
mod membership_change;
mod outbound;
mod partial_appends;
mod peer_progress;
mod promise;
mod read_index;
mod ready;
mod seeded_bugs;
mod snapshots;
mod staleness;
mod start;
mod status;
#[cfg(test)]
mod tests;
mod timer;
mod votes;

use std::time::Duration;

pub use adapter::Consensus;
pub use failover::Probed;
pub use membership_change::{Change, Started};
pub use read_index::ReadIndexId;
pub use seeded_bugs::SeededBug;
pub use snapshots::{Offer, snapshot_pause};

use crate::base::{Entry, Index, NodeId, Term};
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
    /// By a round trip to a majority. The node neither asks for promises nor makes any.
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
    /// are among them.
    Apply {
        /// The entries, without gaps between one effect and the next.
        entries: Vec<Entry>,
    },
    /// Send this to a peer.
    Send {
        to: NodeId,
        /// The peer's address in the configuration or, of an answer, the one it gave when it connected.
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
    /// All reads up to this one may be answered now. This node led after they had arrived, and all that was
    /// committed then is applied.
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
    /// The disk is full. This node goes on as leader for readers, but all proposals from `lost_from` on are
    /// lost and new ones are refused, until the next [`Effect::BecameLeader`].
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
        /// Whether this node leads no more. Most of the time the other one does.
        given_up: bool,
    },
    /// This node has stopped taking part; no other effect follows.
    Unavailable { text: String },
}
