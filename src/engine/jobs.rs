//! SQL requests and their results: plain data that travels to the thread with the connection, and back.

use crate::base::VersionSeq;
use crate::codec::client::Failure;
use crate::session::{Reply, Sql};

/// A request to run on a client's connection.
#[derive(Clone, Debug)]
pub enum SqlRequest {
    Client(Sql),
    /// The first read of a transaction for which the write lock is reserved: it sees the newest version, not the
    /// committed one.
    Reserved(Sql),
    /// Reset the query whose rows are no longer needed. No reply.
    Abandon,
    /// Roll back the open transaction, if there is one. No reply.
    Rollback {
        lost: LostTransaction,
        /// Whether the last request that ran on the connection was answered with this failure. If it had begun
        /// the transaction, the client knows of none.
        failed: bool,
        /// Whether an administrator's CANCEL caused the rollback. If so, a transaction that the failed
        /// request would have left open also counts as lost.
        cancels: bool,
    },
}

/// Why a transaction was rolled back without its client's request. Until the client begins or ends a
/// transaction, its requests are refused: they were meant for the lost one, and run alone they would be
/// committed alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostTransaction {
    /// Failure for the client's requests.
    pub failure: Failure,
    /// Whether the client has already received a failure. If not, its next request of any kind gets this one.
    pub reported: bool,
}

/// Result of a run.
#[derive(Debug)]
pub enum Progress {
    Done(Outcome),
    /// Full messages of rows; more follow when these are sent.
    Batch {
        messages: Vec<u8>,
        /// The version that the rows were read from.
        read_seq: Option<VersionSeq>,
    },
    /// Another connection has the write lock, or too much is uncommitted. The statement was reset without
    /// effect, though earlier ones of the same text may be done; it runs again when resumed.
    NeedsLock {
        /// See [`Outcome::changed_from`], for the earlier statements.
        changed_from: Option<VersionSeq>,
    },
}

impl Progress {
    /// The bytes of rows for the client.
    pub fn rows_bytes(&self) -> usize {
        match self {
            Self::Batch { messages, .. }
            | Self::Done(Outcome { reply: Some(Reply::Message(messages)), .. }) => messages.len(),
            Self::Done(_) | Self::NeedsLock { .. } => 0,
        }
    }
}

/// The state of a connection's SQLite transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// No transaction is open.
    #[default]
    None,
    /// The transaction is open, but has read nothing.
    Begun,
    /// It has pinned a version.
    Reading,
    /// It has the write lock.
    Writing,
}

/// A read of a transaction, as hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The text and its parameters.
    pub statement: u64,
    pub rows: u64,
}

/// The work of a request, for the statistics of statements.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkCounts {
    /// Rows that it has returned or changed.
    pub rows: u64,
    /// Pages of the transactions that it has committed.
    pub pages_written: u64,
    pub full_scan_steps: u64,
    pub sorts: u64,
    pub auto_index_rows: u64,
}

/// Result of a finished request, and the state of its connection.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The reply, if the client gets one.
    pub reply: Option<Reply>,
    /// The newest version that the request created.
    pub published: Option<VersionSeq>,
    /// The first version of the request that changes a page: a log entry carries it.
    pub changed_from: Option<VersionSeq>,
    /// The newest version that the request read.
    pub read_seq: Option<VersionSeq>,
    /// Whether the request read data, or ended a transaction that did, without a later change of its own.
    pub only_read: bool,
    /// Whether the reply is *blind*: it has no rows and no failure, and each statement behind it has only been prepared,
    /// has changed rows, or has set a boundary of a transaction or savepoint.
    pub is_blind: bool,
    /// Whether the connection has the write lock.
    pub holds_lock: bool,
    /// Whether the request has ended a transaction with the write lock. It may have begun another.
    pub released_lock: bool,
    pub stage: Stage,
    /// Whether the client has lost its transaction, and must still begin or end one.
    pub lost_transaction: bool,
    /// Whether the prepared statement probably writes.
    pub prepared_writes: Option<bool>,
    /// What the request has read, in a transaction that began with [`SqlRequest::Reserved`].
    pub observed: Option<Observation>,
    /// Whether the request has moved an overtaken transaction to the newest version.
    pub refreshed: bool,
    pub work: WorkCounts,
}
