//! Effects: what the core requests from the event loop.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::base::{
    Entry, Event, FlightRecorder, Index, Lineage, NodeId, PageNo, Payload, SpaceRequest, Term, Time,
};
use crate::codec::client::RowDetail;
use crate::codec::client::verify::{Outvoted, VerifyRequest};
use crate::codec::identity::ClusterIdentity;
use crate::codec::membership::{Configuration, Server, SnapshotMeta};
use crate::codec::peer::{InstallSnapshot, Message};
use crate::engine::jobs::SqlRequest;
use crate::engine::proposer::StagedRead;
use crate::engine::{ConnectionId, DatabaseId};
use crate::pages::{Database, Garbage, Version};

/// How a snapshot keeps the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotForm {
    /// In its own file, as the C library does.
    Pages,
    /// In the page file, with a page table as its own file.
    Table,
}

/// A snapshot to write: the versions of all databases at one applied entry.
#[derive(Clone, Debug)]
pub struct SnapshotJob {
    pub meta: SnapshotMeta,
    pub form: SnapshotForm,
    /// All databases, in the order in which the node learned of them.
    pub databases: Vec<(Vec<u8>, Arc<Version>)>,
}

/// The versions of all databases at one applied entry, for a verification.
#[derive(Debug)]
pub struct PinnedDatabases {
    pub index: Index,
    pub term: Term,
    /// An index after which no entry has changed a database.
    pub changed: Index,
    pub versions: Vec<(Vec<u8>, Arc<Version>)>,
}

/// One attempt to repair the quarantined databases.
#[derive(Debug)]
pub struct RepairOrder {
    /// The databases with pages that do not match their checksums.
    pub damaged: Vec<Vec<u8>>,
    /// The addresses of the other voters and stand-bys.
    pub peers: Vec<String>,
    pub is_retry: bool,
}

/// Progress of a handover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// The handover has begun; these are the servers. `Ended` follows, after an election timeout at the
    /// latest.
    Begun(Configuration),
    /// The leadership transfer has ended.
    Ended {
        /// The leader's address; `None` if no leader is known, or this node still leads.
        leader: Option<String>,
    },
    /// No other node can take over leadership.
    Impossible,
}

/// What admission requests from the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityEffect {
    /// Store this identity, and reconnect to all peers with it.
    Changed(ClusterIdentity),
    /// Ask these servers whether both nodes are members. Result, if so: `IdentityEvent::Confirmed`.
    Confirm { peer: NodeId, own: NodeId, servers: Vec<Server> },
    /// Store that this node's history has diverged from its cluster's, with the reason.
    Diverged(String),
}

/// Values that are perhaps no longer needed, and slow to drop.
#[derive(Debug, Default)]
pub struct Discarded {
    /// Old pages of databases.
    pub garbage: Vec<Garbage>,
    pub payloads: Vec<Payload>,
}

/// What a FOLLOW client needs from the log on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRead {
    Entries {
        first: Index,
        last: Index,
    },
    /// Bytes of one large entry.
    Part {
        index: Index,
        bytes: Range<usize>,
    },
}

/// An effect. Those that take time name the method that takes their result.
#[derive(Debug)]
pub enum Effect {
    /// Send the client's output: `Core::output`, then `Core::handle_written`.
    Flush { conn: ConnectionId },
    /// Close a client's connection now.
    Close { conn: ConnectionId },
    /// Open a connection to the database. Result: `handle_sql_opened`.
    OpenSql {
        conn: ConnectionId,
        database: Arc<Database>,
        /// The distinctions that result rows make beyond those of the C library.
        detail: RowDetail,
        access: crate::session::Access,
    },
    /// Run a request on the client's connection. Result: `handle_sql_ran`.
    RunSql { conn: ConnectionId, request: SqlRequest },
    /// Continue the client's request: its rows were sent, or it has the write lock now. Result:
    /// `handle_sql_ran`.
    ResumeSql { conn: ConnectionId },
    /// Interrupt the client's request, which then ends with an error.
    InterruptSql { conn: ConnectionId },
    /// Roll back and close the client's connection. Result: `handle_sql_closed`.
    CloseSql { conn: ConnectionId },
    /// Make entries, term and vote durable, in the order of these effects. Result: `handle_persisted` or
    /// `handle_persist_failed`.
    Persist {
        /// Identifies the effect in its result.
        ticket: u64,
        /// The first index to remove, before entries are appended.
        truncate_from: Option<Index>,
        entries: Vec<Entry>,
        metadata: Option<(Term, NodeId)>,
    },
    /// Keep a copy of the log for the operator, in order with the work of the log. Result: `handle_copied`.
    KeepCopy { reason: String },
    /// Delete the log, its snapshots and its records, and reset the term. Answered by `handle_erased`.
    EraseLog,
    /// Store the history that the log belongs to, in the same order.
    StoreLineage(Lineage),
    /// Another server has connected: it can be reached again.
    PeerConnected { id: NodeId },
    /// Tell the server on this connection that its offer of extensions is accepted, and whether it may send parts.
    AcceptOffer { conn: ConnectionId, with_parts: bool },
    /// Work for the cluster's identity.
    Identity(IdentityEffect),
    /// Connect to this peer, unless there is a connection.
    ConnectPeer { to: NodeId, address: String },
    /// Ask this node on a new connection whether it leads, for at most `timeout`. Result: `handle_probed`.
    ProbeLeader { probe: u64, id: NodeId, address: String, timeout: Duration },
    /// Send a message to a peer. If it is known to be lost: `handle_send_failed`.
    SendPeer { to: NodeId, address: String, message: Message },
    /// Read entries from the segments that are no longer in memory. Result: `handle_entries_read`.
    ReadEntries { first: Index, last: Index },
    /// Read from the segments for a FOLLOW client. Result: `handle_log_read`.
    ReadLog { conn: ConnectionId, read: LogRead },
    /// Read evicted pages of a database for a dump or a copy. Result: `handle_pages_read`.
    ReadPages { conn: ConnectionId, db: DatabaseId, version: Arc<Version>, pages: Vec<PageNo> },
    /// Read staged pages of a large transaction. Result: `handle_staged_read`.
    ReadStaged(StagedRead),
    /// Receive a leader's snapshot, and cancel an earlier one that is still arriving. Result:
    /// `handle_intake_stored` or `handle_intake_failed`.
    TakeSnapshot(InstallSnapshot, SnapshotForm),
    /// The next bytes of that snapshot.
    SnapshotBytes { bytes: Vec<u8> },
    /// Cancel that snapshot: no more bytes will come.
    DropSnapshot,
    /// Send a peer the snapshot at `wanted`, or a newer one, on its own connection. If that fails:
    /// `handle_snapshot_unsent`. `awaits_snapshot` returns whether it is still needed.
    SendSnapshot {
        to: NodeId,
        address: String,
        /// The term of this leader.
        term: Term,
        /// The snapshot's term and index.
        wanted: (Term, Index),
    },
    /// Write a snapshot and install it. `choose_trailing` returns how many entries before it stay. Result:
    /// `handle_snapshot`.
    Snapshot(SnapshotJob),
    /// Free disk space, in order with the work of the log. Result: `handle_file_usage`.
    FreeSpace(SpaceRequest),
    /// Carry out a request of a verification. Result: `handle_verify_task`.
    Verify { conn: ConnectionId, request: VerifyRequest },
    /// The entry of `pin_at` is applied: compute the digests, if `take_pin` says that they are still wanted.
    Digest { conn: ConnectionId, pinned: PinnedDatabases },
    /// Try to repair the quarantined databases. Results: calls of `handle_damage`, the last with
    /// `RepairEnded`.
    Repair(Box<RepairOrder>),
    /// Store whether this replica differs from the majority.
    StoreOutvoted(Option<Outvoted>),
    /// Request the metadata of these servers. Result: `handle_described`.
    Describe {
        /// Identifies the round in its result.
        round: u64,
        servers: Vec<Server>,
        /// Also request the reports of the voters that answer. Result: `handle_voter_reports`.
        with_reports: bool,
    },
    /// Measure how much disk space the data directory takes, and how much is left. Result: `handle_space`.
    /// `checks` has the flags of the health checks to start first.
    MeasureSpace { conn: ConnectionId, checks: u64 },
    /// The pending address changes have ended: delete their record.
    EndMoves,
    /// Store which archives are expected, if any.
    ExpectArchive(Option<String>),
    /// Write this warning to standard error if the log is off: only an operator can help.
    Alert(String),
    /// Drop these values where that delays no client.
    Drop(Discarded),
    /// For the caller of `handle_handover`.
    Handover(HandoverStep),
}

/// What leaves the core: effects in the order of their causes, and notes for the flight recorder.
#[derive(Default)]
pub(super) struct Outbox {
    effects: VecDeque<Effect>,
    recorder: FlightRecorder,
}

impl Outbox {
    pub fn push(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub fn pop(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Removes the effects that would begin to write or receive a snapshot.
    pub fn withdraw_snapshots(&mut self) {
        self.effects.retain(|effect| !matches!(effect, Effect::Snapshot(_) | Effect::TakeSnapshot(..)));
    }

    pub fn note(&self, now: Time, event: Event, numbers: [u64; 2]) {
        self.recorder.note(now, event, numbers);
    }

    pub fn recorder(&self) -> &FlightRecorder {
        &self.recorder
    }
}
