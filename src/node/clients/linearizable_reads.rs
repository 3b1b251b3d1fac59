//! Linearizable reads: the leader sends the reply to a read only after its leadership is confirmed for a
//! moment after the request arrived.
//!
//! The commit of a transaction that changed pages confirms it: its entry was proposed after all its reads.
//! All other reads need the lease or a read index from consensus. The lease is checked when the statement has run.
//! Without one, a read index is requested when the statement starts, if it looks like a read, or else when it
//! turns out to have changed nothing. The statement runs meanwhile; only its reply waits.
//!
//! These are all responses that depend on data, whether they report success or failure:
//!
//! | Response to | Confirmed |
//! |---|---|
//! | a statement, or a PREPARE that fails | unless it only begins a transaction, is [blind](Outcome::is_blind) under the write lock, or is covered by the confirmation of an earlier statement |
//! | a PREPARE that succeeds | by the statement's execution |
//! | the beginning or end of a program's transaction, a commit's outcome, a load | always; a read's witness can complete the majority |
//! | a dump in parts | before it begins; a follower sends what it has |
//! | DUMP | never: every node sends what it has |
//! | OPEN by a client that may not create the database | before it is refused |

use std::collections::VecDeque;

use super::context::Context;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::consensus::{ReadIndexId, SeededBug};
use crate::engine::class::StatementClass;
use crate::engine::jobs::{Outcome, Stage};
use crate::engine::{ConnectionId, DatabaseId};
use crate::session::Sql;

/// The reads of all clients that wait for a read index.
#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    /// Requested read indexes of this leadership and their clients, in order.
    requested: VecDeque<(ReadIndexId, ConnectionId)>,
    at_once: u64,
    by_quorum: u64,
}

impl ReadQueue {
    /// The numbers of reads that were confirmed at once, and that waited for a read index.
    pub fn counts(&self) -> (u64, u64) {
        (self.at_once, self.by_quorum)
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.requested.is_empty()
    }

    /// Takes the next waiting read whose read index is at most `up_to`.
    pub fn poll_confirmed(&mut self, up_to: ReadIndexId) -> Option<(ReadIndexId, ConnectionId)> {
        let &(ticket, _) = self.requested.front()?;
        if ticket <= up_to { self.requested.pop_front() } else { None }
    }

    /// The leadership has ended: no read index will be confirmed.
    pub fn clear(&mut self) {
        self.requested.clear();
    }

    fn confirm(&mut self, conn: ConnectionId, node: &mut Context<'_>) -> Wait {
        match node.consensus.request_read(node.now) {
            Ok(Some(ticket)) => {
                self.by_quorum += 1;
                self.requested.push_back((ticket, conn));
                Wait::Requested(ticket)
            }
            Ok(None) => {
                self.at_once += 1;
                Wait::Confirmed
            }
            // A follower read, or leadership is lost: then the client gets a failure when its database is closed.
            Err(_) => Wait::Nothing,
        }
    }
}

/// The confirmation of a client's reads.
#[derive(Debug)]
pub(super) struct Confirmation {
    conn: ConnectionId,
    reply: Wait,
    covered: Covered,
    /// This node has told the client that it is the leader.
    has_named_itself: bool,
}

/// What the confirmation of an earlier reply covers in the client's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Covered {
    Nothing,
    /// The version that it has pinned, until it takes the write lock: its client then expects the newest data.
    Pin,
    /// All that it reads under the write lock. Its end is confirmed again.
    Lock,
}

/// What the current reply needs besides the commit of its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wait {
    #[default]
    Nothing,
    /// Unknown until the statement has run: it may write, end a transaction that wrote, or stay on a confirmed
    /// version.
    Undecided,
    /// The lease, once the statement has run; or a read index if the lease has ended by then.
    Lease,
    Requested(ReadIndexId),
    /// The reply is ready, and waits only for this read index.
    BlocksReply(ReadIndexId),
    /// The request is queued until this read index is confirmed.
    BlocksRequest(ReadIndexId),
    Confirmed,
}

/// What has waited for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unblocked {
    Reply,
    Request,
}

impl Confirmation {
    pub fn new(conn: ConnectionId) -> Self {
        Self { conn, reply: Wait::Nothing, covered: Covered::Nothing, has_named_itself: false }
    }

    pub fn has_named_itself(&self) -> bool {
        self.has_named_itself
    }

    /// The client is told whether this node `leads`.
    pub fn handle_leader_named(&mut self, leads: bool) {
        self.has_named_itself = leads;
    }

    /// The client's SQLite connection is closed.
    pub fn handle_closed(&mut self) {
        self.reply = Wait::Nothing;
        self.covered = Covered::Nothing;
    }

    /// The request has received its reply, or a failure instead.
    pub fn handle_replied(&mut self) {
        if !matches!(std::mem::take(&mut self.reply), Wait::Nothing | Wait::Confirmed) {
            self.covered = Covered::Nothing;
        }
    }

    /// A request starts on the client's connection.
    pub fn handle_started(
        &mut self,
        db: DatabaseId,
        sql: &Sql,
        class: StatementClass,
        reads: &mut ReadQueue,
        node: &mut Context<'_>,
    ) {
        self.reply = match sql {
            Sql::Finalize { .. }
            | Sql::Pages(
                PagesRequest::Read { .. } | PagesRequest::Stage { .. } | PagesRequest::Commit { .. },
            ) => Wait::Nothing,
            Sql::Pages(PagesRequest::Begin { access: Access::Read, witness: Some(witness), .. })
                if node.consensus.is_confirmed_by(*witness) =>
            {
                reads.at_once += 1;
                Wait::Confirmed
            }
            Sql::Pages(
                PagesRequest::Begin { .. }
                | PagesRequest::End
                | PagesRequest::Outcome { .. }
                | PagesRequest::Load(_),
            ) => self.begin_read(reads, node),
            Sql::Exec { .. } | Sql::ExecSql { .. } if class.bounds => Wait::Undecided,
            Sql::Prepare { .. } => Wait::Undecided,
            _ if class.writes || self.covered != Covered::Nothing || node.holds_lock(self.conn, db) => {
                Wait::Undecided
            }
            _ => self.begin_read(reads, node),
        };
    }

    fn begin_read(&self, reads: &mut ReadQueue, node: &mut Context<'_>) -> Wait {
        let checks_later =
            node.consensus.has_lease(node.now) && !node.consensus.has_bug(SeededBug::EarlyLeaseCheck);
        if checks_later { Wait::Lease } else { reads.confirm(self.conn, node) }
    }

    /// Whether a request that is answered without SQLite may be answered now. If not, it waits for a read index.
    pub fn confirm_request(&mut self, reads: &mut ReadQueue, node: &mut Context<'_>) -> bool {
        if self.reply != Wait::Confirmed
            && let Wait::Requested(ticket) = reads.confirm(self.conn, node)
        {
            self.reply = Wait::BlocksRequest(ticket);
            return false;
        }
        true
    }

    /// Some rows of a query are to be sent.
    pub fn handle_rows(&mut self, holds_lock: bool, reads: &mut ReadQueue, node: &mut Context<'_>) {
        let unconfirmed =
            if holds_lock { self.is_lock_unconfirmed(node) } else { self.covered != Covered::Pin };
        self.decide(unconfirmed, reads, node);
    }

    /// A request has ended.
    pub fn handle_ended(&mut self, outcome: &Outcome, reads: &mut ReadQueue, node: &mut Context<'_>) {
        let keeps_lock = outcome.stage == Stage::Writing && !outcome.released_lock;
        let tells_under_lock = keeps_lock && !outcome.is_blind;
        let has_read = outcome.only_read && outcome.prepared_writes.is_none();
        self.decide(has_read || (tells_under_lock && self.is_lock_unconfirmed(node)), reads, node);
        let confirms = self.reply != Wait::Nothing;
        let lasts = outcome.stage == Stage::Reading || node.consensus.has_bug(SeededBug::LastingConfirmation);
        let kept = self.covered == Covered::Pin && !outcome.only_read;
        self.covered = if (keeps_lock && self.covered == Covered::Lock) || (tells_under_lock && confirms) {
            Covered::Lock
        } else if lasts && (kept || confirms) {
            Covered::Pin
        } else {
            Covered::Nothing
        };
    }

    fn is_lock_unconfirmed(&self, node: &Context<'_>) -> bool {
        self.covered != Covered::Lock && !node.consensus.has_bug(SeededBug::UnconfirmedUnderLock)
    }

    /// Decides how the reply is confirmed, now that the statement has run. `unconfirmed` means that neither a
    /// commit nor an earlier reply confirms what the statement has read.
    fn decide(&mut self, unconfirmed: bool, reads: &mut ReadQueue, node: &mut Context<'_>) {
        let lasts = self.covered == Covered::Pin && node.consensus.has_bug(SeededBug::LastingConfirmation);
        self.reply = match self.reply {
            Wait::Undecided if !unconfirmed || lasts => Wait::Nothing,
            Wait::Undecided | Wait::Lease => reads.confirm(self.conn, node),
            decided => decided,
        };
    }

    /// Whether the reply must still wait for a read index, although its version is committed.
    pub fn blocks_reply(&mut self) -> bool {
        if let Wait::Requested(ticket) = self.reply {
            self.reply = Wait::BlocksReply(ticket);
        }
        matches!(self.reply, Wait::BlocksReply(_))
    }

    /// This read index is confirmed.
    pub fn handle_read_index(&mut self, ticket: ReadIndexId) -> Option<Unblocked> {
        let unblocked = match self.reply {
            Wait::Requested(wanted) if wanted == ticket => None,
            Wait::BlocksReply(wanted) if wanted == ticket => Some(Unblocked::Reply),
            Wait::BlocksRequest(wanted) if wanted == ticket => Some(Unblocked::Request),
            // The request has ended without the read index.
            _ => return None,
        };
        self.reply = Wait::Confirmed;
        unblocked
    }
}
