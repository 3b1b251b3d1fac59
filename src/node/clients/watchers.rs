//! Requests that watch for commits: follow and `PRAGMA dqlite_wait`. Their replies come after those of the writers.

use super::client::Queued;
use super::context::Context;
use super::follower_reads::check_follower_reads;
use super::{Clients, waits};
use crate::base::{Entry, Index, LogReadError, Time};
use crate::codec::client::follow::Subscription;
use crate::codec::client::{Failure, failure};
use crate::engine::wait::WaitPragma;
use crate::engine::{ConnectionId, Databases};
use crate::node::effect::LogRead;
use crate::node::stats::Followed;
use crate::session::{Reply, Sql};

/// Maximum number of waits that are answered before other clients are served again.
const WAKE_UPS_AT_ONCE: usize = 128;

impl Clients {
    /// When [`Self::serve_watchers`] has something to send.
    pub(super) fn watchers_due_at(&self) -> Option<Time> {
        Time::earliest([self.streams.poll_timeout(), self.waits.poll_timeout()])
    }

    pub fn has_work_after_replies(&self, applied: Index, now: Time) -> bool {
        !self.streams.has_times(applied, now) || self.watchers_due_at().is_some_and(|due| due <= now)
    }

    /// The entry that each stream needs next.
    pub fn followed_entries(&self) -> impl Iterator<Item = Followed> {
        self.streams.followed()
    }

    pub fn handle_applied(&mut self, entry: &Entry, databases: &Databases) {
        self.waits.handle_applied(entry, databases);
    }

    /// Ends the waits that are due, and sends the next batch of each stream. Returns whether there were any.
    pub fn serve_watchers(&mut self, wall_us: u64, node: &mut Context<'_>) -> bool {
        let mut served = self.waits.poll_check(node.now) && self.fail_waits_if_stale(node);
        for _ in 0..WAKE_UPS_AT_ONCE {
            let Some(conn) = self.waits.poll_ended(node.now) else { break };
            served = true;
            if self.take_queued(conn, |queued| matches!(queued, Queued::Wait)).is_some() {
                self.end_wait(conn, node);
            }
        }
        for (conn, batch) in self.streams.advance(wall_us, node) {
            served = true;
            match batch {
                Ok(records) => _ = self.with(conn, node, |client| client.send(Reply::RowsPart(records))),
                Err(failure) => self.fail(conn, failure, node),
            }
        }
        served
    }

    /// Fails all waits if this follower has lost its leader, since its clients would miss commits. Returns
    /// whether it did.
    fn fail_waits_if_stale(&mut self, node: &mut Context<'_>) -> bool {
        if node.replica.is_leading() {
            return false;
        }
        let Err(failure) = check_follower_reads(true, node) else {
            self.waits.check_later(node.now);
            return false;
        };
        for conn in self.waits.take_all() {
            if self.take_queued(conn, |queued| matches!(queued, Queued::Wait)).is_some() {
                self.fail(conn, failure.clone(), node);
            }
        }
        true
    }

    pub fn handle_log_read(
        &mut self,
        conn: ConnectionId,
        read: &LogRead,
        result: Result<Vec<Entry>, LogReadError>,
        node: &Context<'_>,
    ) {
        self.streams.handle_log_read(conn, read, result, node);
    }

    pub(super) fn start_stream(&mut self, conn: ConnectionId, request: Subscription, node: &mut Context<'_>) {
        // Only a confirmed leader can tell that a position is beyond the end of the log.
        let queued = Queued::Follow(Box::new(request.clone()));
        if self.with(conn, node, |client| client.is_confirmed(queued)) == Some(true)
            && let Err(failure) = self.streams.start(conn, request, node)
        {
            self.fail(conn, failure, node);
        }
    }

    /// Answers the PRAGMA, or lets it wait. Returns the request's number if its interrupt has arrived together with it.
    pub(super) fn start_wait(
        &mut self,
        conn: ConnectionId,
        (sql, pragma): (&Sql, WaitPragma),
        node: &mut Context<'_>,
    ) -> Result<Option<u64>, Failure> {
        let client =
            self.connected.get_mut(&conn).filter(|client| client.is_idle()).ok_or(failure::NO_DATABASE)?;
        let db = client.database().ok_or(failure::NO_DATABASE)?;
        let (position, timeout) = pragma.arguments().ok_or_else(waits::bad_argument)?;
        if client.is_in_transaction() || node.holds_lock(conn, db) {
            return Err(waits::in_transaction());
        }
        if matches!(sql, Sql::Exec { .. } | Sql::ExecSql { .. }) {
            return Err(failure::ROWS_IN_EXEC);
        }
        if timeout.is_zero() || position != waits::position_of(db, node) {
            self.end_wait(conn, node);
            return Ok(None);
        }
        client.queue(Queued::Wait);
        self.waits.insert(conn, db, node.now.after(timeout));
        if !node.replica.is_leading() {
            self.waits.check_later(node.now);
        }
        Ok(client.session().and_then(|session| session.early_interrupt()))
    }

    pub(super) fn end_wait(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        match self.database_of(conn) {
            Some(db) => self.reply(conn, waits::position_row(waits::position_of(db, node)), node),
            None => self.fail(conn, failure::NO_DATABASE, node),
        }
    }
}
