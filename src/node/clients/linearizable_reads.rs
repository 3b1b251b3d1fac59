//! Linearizable reads: the leader sends the reply to a read only after its leadership is confirmed for a
//! moment after the request arrived.
//!
//! The commit of a transaction that changed pages confirms it: its entry was proposed after all its reads.
//! All other reads need the lease or a read index from consensus. The lease is checked when the statement has run.
//! Without one, the core requests a read index when the statement starts, if it looks like a read, or else when it
//! turns out to have changed nothing. The statement runs meanwhile; only its reply waits.
//!
//! These need no confirmation:
//! - statements of a transaction with the write lock, until it ends;
//! - statements of a transaction whose version was confirmed for an earlier one, and its end;
//! - PREPARE and BEGIN, since they return no data.

use super::SqlState;
use crate::base::Time;
use crate::consensus::{ReadIndexId, SeededBug};
use crate::engine::jobs::{Outcome, Stage};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::core::Core;
use crate::pages::WriterId;

/// The confirmation of a client's reads.
#[derive(Debug, Default)]
pub(in crate::node) struct Confirmation {
    reply: Wait,
    /// The version that the client's transaction has pinned was confirmed for an earlier reply.
    pinned: bool,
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
    Confirmed,
}

impl Confirmation {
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

    /// A statement of the client starts. `bounds`: it begins or ends a transaction, and returns no rows.
    pub(in crate::node) fn begin_read_wait(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        writes: bool,
        bounds: bool,
        now: Time,
    ) {
        if writes
            || bounds
            || self.confirmation(conn).is_some_and(|it| it.pinned)
            || self.holds_lock(conn, db)
        {
            self.set_wait(conn, Wait::Undecided);
        } else {
            self.begin_read(conn, true, now);
        }
    }

    /// A request starts that only reads. `shown`: the client shows what it gets, so that must be the newest
    /// version of the cluster.
    pub(in crate::node) fn begin_read(&mut self, conn: ConnectionId, shown: bool, now: Time) {
        let wait = match shown {
            false => Wait::Nothing,
            true if self.consensus.has_lease(now) && !self.consensus.has_bug(SeededBug::EarlyLeaseCheck) => {
                Wait::Lease
            }
            true => self.confirm(conn, now),
        };
        self.set_wait(conn, wait);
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
        self.decide_wait(conn, outcome.only_read, now);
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
            Wait::Nothing | Wait::Undecided | Wait::Lease | Wait::Requested(_) | Wait::Confirmed => false,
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
                // The request has ended without it.
                _ => {}
            }
        }
    }
}
