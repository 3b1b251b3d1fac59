//! Linearizable reads: the leader sends the reply to a read only after its leadership is confirmed for a
//! moment after the request arrived.
//!
//! The commit of a transaction that changed pages confirms it: its entry was proposed after all its reads.
//! All other reads need the lease or a read index from consensus. The lease is checked when the statement has run.
//! Without one, the core requests a read index when the statement starts, if it looks like a read, or else when it
//! turns out to have changed nothing. The statement runs meanwhile; only its reply waits.
//!
//! These are all responses that depend on data, whether they report success or failure:
//!
//! | Response to | Confirmed |
//! |---|---|
//! | a statement, or a PREPARE that fails | unless it only begins a transaction, its transaction has the write lock and goes on, or its version was confirmed for an earlier statement |
//! | a PREPARE that succeeds | by the statement's execution |
//! | the beginning or end of a program's transaction, a commit's outcome, a load | unless the program shows no row before its commit |
//! | DUMP, and a dump in parts | before it begins; a follower sends what it has |
//! | OPEN by a client that may not create the database | before it is refused |

use super::{Queued, SqlState};
use crate::base::Time;
use crate::codec::client::failure;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::consensus::{ReadIndexId, SeededBug};
use crate::engine::jobs::{Outcome, Stage};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::core::Core;
use crate::pages::WriterId;
use crate::session::{SessionEvent, Sql};

/// The confirmation of a client's reads.
#[derive(Debug, Default)]
pub(in crate::node) struct Confirmation {
    reply: Wait,
    /// The version that the client's transaction has pinned was confirmed for an earlier reply.
    pinned: bool,
    /// This node has named itself as the leader to the client.
    has_named_itself: bool,
}

/// What the current reply needs besides the commit of its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wait {
    #[default]
    Nothing,
    /// Unknown until the statement has run: it may write, end a transaction that wrote, or stay on a confirmed
    /// version.
    Undecided,
    /// The lease, once the statement has run; or a read index if that has ended by then.
    Lease,
    Requested(ReadIndexId),
    /// This read index; the reply waits for nothing else.
    BlocksReply(ReadIndexId),
    /// This read index; the request is queued until then.
    BlocksRequest(ReadIndexId),
    Confirmed,
}

impl Confirmation {
    /// The client's SQLite connection is closed.
    pub(super) fn handle_closed(&mut self) {
        *self = Self { has_named_itself: self.has_named_itself, ..Self::default() };
    }

    /// The request has got its reply, or a failure in place of it.
    pub(super) fn handle_replied(&mut self) {
        self.pinned &= matches!(std::mem::take(&mut self.reply), Wait::Nothing | Wait::Confirmed);
    }
}

impl Core {
    /// Until a call with `false`, reads are collected for one read index. They go on with the next `handle_*`
    /// after that.
    pub fn gather_reads(&mut self, gathers: bool) {
        self.consensus.gather_reads(gathers);
    }

    pub(in crate::node) fn holds_lock(&self, conn: ConnectionId, db: DatabaseId) -> bool {
        let holder = self.databases.get(db).and_then(|state| state.database.lock_holder());
        holder == Some(WriterId(conn.0))
    }

    fn confirmation(&mut self, conn: ConnectionId) -> Option<&mut Confirmation> {
        self.clients.get_mut(&conn).map(|client| &mut client.confirmation)
    }

    fn set_wait(&mut self, conn: ConnectionId, wait: Wait) {
        if let Some(confirmation) = self.confirmation(conn) {
            confirmation.reply = wait;
        }
    }

    /// A request starts on the client's connection. Its statement `writes`, or `bounds` a transaction.
    pub(super) fn begin_confirmation(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        sql: &Sql,
        (writes, bounds): (bool, bool),
        now: Time,
    ) {
        let is_covered = self.confirmation(conn).is_some_and(|it| it.pinned) || self.holds_lock(conn, db);
        let wait = match sql {
            Sql::Finalize { .. }
            | Sql::Pages(
                PagesRequest::Read { .. }
                | PagesRequest::Commit { .. }
                | PagesRequest::Begin { access: Access::Write { shows_no_row: true }, .. },
            ) => Wait::Nothing,
            Sql::Pages(
                PagesRequest::Begin { .. }
                | PagesRequest::End
                | PagesRequest::Outcome { .. }
                | PagesRequest::Load(_),
            ) => self.begin_read(conn, now),
            Sql::Exec { .. } | Sql::ExecSql { .. } if bounds => Wait::Undecided,
            Sql::Prepare { .. } => Wait::Undecided,
            _ if writes || is_covered => Wait::Undecided,
            _ => self.begin_read(conn, now),
        };
        self.set_wait(conn, wait);
    }

    fn begin_read(&mut self, conn: ConnectionId, now: Time) -> Wait {
        let checks_later =
            self.consensus.has_lease(now) && !self.consensus.has_bug(SeededBug::EarlyLeaseCheck);
        if checks_later { Wait::Lease } else { self.confirm(conn, now) }
    }

    /// The client is told whether this node leads.
    pub(in crate::node) fn note_leader_named(&mut self, conn: ConnectionId) {
        let leads = self.is_leading();
        self.confirmation(conn).into_iter().for_each(|it| it.has_named_itself = leads);
    }

    /// Whether a request that is answered without SQLite may be answered now. If not it is queued, or has failed.
    pub(in crate::node) fn is_confirmed(&mut self, conn: ConnectionId, request: Queued, now: Time) -> bool {
        let Some(&mut Confirmation { reply, has_named_itself, .. }) = self.confirmation(conn) else {
            return false;
        };
        if !self.is_leading() {
            // A backup asks for the leader first, and leadership may have ended since.
            let wants_leader =
                has_named_itself && matches!(request, Queued::Node(SessionEvent::DumpParts { .. }));
            if wants_leader {
                self.fail(conn, &failure::NOT_LEADER, now);
            }
            return !wants_leader;
        }
        // A new leader may still be applying what was acknowledged.
        if self.is_ready() {
            match if reply == Wait::Confirmed { reply } else { self.confirm(conn, now) } {
                Wait::Requested(ticket) => self.set_wait(conn, Wait::BlocksRequest(ticket)),
                _ => return true,
            }
        }
        self.queue_request(conn, request);
        false
    }

    fn confirm(&mut self, conn: ConnectionId, now: Time) -> Wait {
        match self.consensus.request_read(now) {
            Ok(Some(ticket)) => {
                self.counters.reads_by_quorum += 1;
                self.reads.push_back((ticket, conn));
                Wait::Requested(ticket)
            }
            Ok(None) => {
                self.counters.reads_at_once += 1;
                Wait::Confirmed
            }
            // A follower read, or leadership is lost: then the client gets its reply from `lose_leadership`.
            Err(_) => Wait::Nothing,
        }
    }

    /// Some rows of a query are to be sent.
    pub(in crate::node) fn decide_rows_wait(&mut self, conn: ConnectionId, holds_lock: bool, now: Time) {
        let pinned = self.confirmation(conn).is_some_and(|it| it.pinned);
        self.decide_wait(conn, !holds_lock && !pinned, now);
    }

    /// A request has ended.
    pub(in crate::node) fn decide_read_wait(&mut self, conn: ConnectionId, outcome: &Outcome, now: Time) {
        self.decide_wait(conn, outcome.only_read && outcome.prepared_writes.is_none(), now);
        let lasts = self.consensus.has_bug(SeededBug::LastingConfirmation);
        let Some(confirmation) = self.confirmation(conn) else { return };
        let kept = confirmation.pinned && !outcome.only_read;
        confirmation.pinned =
            (outcome.stage == Stage::Reading || lasts) && (kept || confirmation.reply != Wait::Nothing);
    }

    /// `unconfirmed`: neither a commit nor an earlier reply confirms what the statement has read.
    fn decide_wait(&mut self, conn: ConnectionId, unconfirmed: bool, now: Time) {
        let lasts = self.consensus.has_bug(SeededBug::LastingConfirmation);
        let wait = match self.confirmation(conn).map(|it| (it.reply, it.pinned)) {
            Some((Wait::Undecided, pinned)) if !unconfirmed || (lasts && pinned) => Wait::Nothing,
            Some((Wait::Undecided | Wait::Lease, _)) => self.confirm(conn, now),
            _ => return,
        };
        self.set_wait(conn, wait);
    }

    /// Whether the reply must still wait for a read index, although its version is committed.
    pub(in crate::node) fn awaits_read_index(&mut self, conn: ConnectionId) -> bool {
        let Some(client) = self.clients.get_mut(&conn) else { return false };
        match client.confirmation.reply {
            Wait::Requested(ticket) if matches!(client.sql, SqlState::HoldsReply(_)) => {
                client.confirmation.reply = Wait::BlocksReply(ticket);
                true
            }
            Wait::BlocksReply(_) => true,
            Wait::Nothing
            | Wait::Undecided
            | Wait::Lease
            | Wait::Requested(_)
            | Wait::BlocksRequest(_)
            | Wait::Confirmed => false,
        }
    }

    /// All reads up to this one are confirmed.
    pub(in crate::node) fn release_reads(&mut self, up_to: ReadIndexId, now: Time) {
        while let Some(&(ticket, conn)) = self.reads.front().filter(|(ticket, _)| *ticket <= up_to) {
            self.reads.pop_front();
            match self.confirmation(conn).map(|it| it.reply) {
                Some(Wait::Requested(wanted)) if wanted == ticket => self.set_wait(conn, Wait::Confirmed),
                Some(Wait::BlocksReply(wanted)) if wanted == ticket => {
                    self.set_wait(conn, Wait::Confirmed);
                    self.send_held(conn, now);
                }
                Some(Wait::BlocksRequest(wanted)) if wanted == ticket => {
                    self.set_wait(conn, Wait::Confirmed);
                    self.run_queued_request(conn, now);
                }
                // The request has ended without it.
                _ => {}
            }
        }
    }
}
