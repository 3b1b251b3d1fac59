//! Explicit transactions: which version one reads first, and which of its replies may be sent before that
//! version is committed.
//!
//! | Transaction | Reads | Its replies wait for the version |
//! |---|---|---|
//! | has the write lock | the newest version | yes, except blind ones before its end |
//! | has a reservation, after a conflict | the newest version | yes |
//! | other | the committed one | no need |
//!
//! A [blind](Outcome::is_blind) reply gives its client no reason to do anything but continue the transaction, whose end
//! waits. So transactions that only write follow each other without a round of replication between them. Rows, failures
//! and "no row changed" always wait: a client may act on them, and ignore the result of its ROLLBACK.
//!
//! `engine::forecast` decides on reservations; `runtime::sql` moves other transactions to the newest version when they
//! write.

use super::{ActiveClient, SqlState};
use crate::base::VersionSeq;
use crate::codec::client::failure;
use crate::consensus::SeededBug;
use crate::engine::DatabaseId;
use crate::engine::class::Fingerprint;
use crate::engine::forecast::Ending;
use crate::engine::jobs::{Outcome, SqlRequest, Stage};
use crate::node::effect::Effect;
use crate::session::{Reply, Sql};

/// The versions on which a reply depends.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyVersions {
    /// The newest version that the request has read.
    pub(super) read: Option<VersionSeq>,
    /// The version that the request's commit has made.
    pub(super) published: Option<VersionSeq>,
    /// The connection had or took the write lock, and has kept it.
    pub(super) keeps_lock: bool,
    pub(super) is_blind: bool,
}

impl ActiveClient<'_, '_> {
    /// Runs a statement that does not look like a write. The first read of a transaction may wait for a reservation
    /// before.
    pub(super) fn run_read(&mut self, db: DatabaseId, sql: Sql) {
        let conn = self.conn;
        let now = self.node.now;
        let first = self.first_read(&sql);
        let Some(state) = self.node.databases.get_mut(db) else { return };
        if let Some(first) = first
            && self.node.replica.is_leading()
            && state.queue.may_reserve(conn)
            && state.forecasts.handle_first_read(conn, first, state.database.committed_seq(), now)
        {
            self.client.sql = SqlState::AwaitsLock { request: Some(SqlRequest::Client(sql)), since: now };
            return state.queue.handle_reservation_request(conn, now);
        }
        // The statement for which the reservation was made may have read nothing.
        let is_reserved = state.queue.is_reserved_by(conn);
        let request = if is_reserved { SqlRequest::Reserved(sql) } else { SqlRequest::Client(sql) };
        state.queue.handle_activity(conn);
        self.client.sql = SqlState::Running;
        self.node.outbox.push(Effect::RunSql { conn, request });
    }

    /// The statement's fingerprint, if it may be the first read of an open transaction that may write.
    fn first_read(&self, sql: &Sql) -> Option<Fingerprint> {
        if self.client.transaction.stage != Stage::Begun || self.client.is_read_only() {
            return None;
        }
        let class = self.client.statements.running.filter(|class| !class.bounds)?;
        match sql {
            Sql::Exec { params, .. }
            | Sql::Query { params, .. }
            | Sql::ExecSql { params, .. }
            | Sql::QuerySql { params, .. } => Some(class.fingerprint.with_params(params)),
            Sql::Prepare { .. } | Sql::Finalize { .. } | Sql::Pages(_) => None,
        }
    }

    /// The write lock is reserved for the client. Returns whether the client takes the reservation: the evidence for it
    /// may have gone meanwhile.
    pub fn take_reservation(&mut self, db: DatabaseId) -> bool {
        let SqlState::AwaitsLock { request, .. } = &mut self.client.sql else { return false };
        let Some(state) = self.node.databases.get_mut(db) else { return false };
        if !state.forecasts.handle_turn(self.conn, self.node.now) {
            return false;
        }
        *request = request.take().map(|request| match request {
            SqlRequest::Client(sql) => SqlRequest::Reserved(sql),
            other => other,
        });
        self.counters.reservations += 1;
        true
    }

    /// Stops the clock of the client's reservation or write lock while its reply `waits` for the cluster, and restarts
    /// it afterwards: the client is not idle meanwhile.
    pub(super) fn note_reply_waits(&mut self, waits: bool) {
        let state = self.client.database.and_then(|db| self.node.databases.get(db));
        if state.is_some_and(|state| state.queue.holder() == Some(self.conn)) {
            self.on_database(|state, conn, now| state.queue.handle_reply(conn, waits, now));
        }
    }

    /// Updates the transaction's stage after a request, and reports its reads and its end to the forecasts.
    pub(super) fn follow_transaction(&mut self, db: DatabaseId, outcome: &Outcome) {
        let conn = self.conn;
        let now = self.node.now;
        let before = std::mem::replace(&mut self.client.transaction.stage, outcome.stage);
        self.counters.refreshed += u64::from(outcome.refreshed);
        let Some(state) = self.node.databases.get_mut(db) else { return };
        if before == Stage::None {
            return;
        }
        if let Some(read) = outcome.observed {
            state.forecasts.handle_read(conn, read);
        }
        let has_ended = outcome.released_lock
            || outcome.stage == Stage::None
            || (before, outcome.stage) == (Stage::Reading, Stage::Begun);
        let ending = match &outcome.reply {
            Some(Reply::Failure(it)) if it.code == failure::STALE_SNAPSHOT.code => Ending::Refused,
            _ if has_ended => outcome.changed_from.map_or(Ending::Unchanged, Ending::Changed),
            _ => return,
        };
        state.forecasts.handle_end(conn, ending, now);
        self.counters.reservations_unused +=
            u64::from(state.queue.is_reserved_by(conn) && !outcome.released_lock);
        state.queue.end_reservation(conn);
    }

    /// The version that a reply must wait for. A discarded version takes precedence, so that the reply fails.
    pub(super) fn version_to_await(
        &mut self,
        db: DatabaseId,
        ReplyVersions { read, published, keeps_lock, is_blind }: ReplyVersions,
    ) -> Option<VersionSeq> {
        let provisional = &mut self.client.transaction.provisional;
        let mut earlier = provisional.take();
        if self.node.consensus.has_bug(SeededBug::ProvisionalEnd) {
            earlier = None;
        }
        let is_lost = |seq: &VersionSeq| self.node.was_discarded(db, *seq);
        if let Some(lost) = published.filter(is_lost).or(earlier.filter(is_lost)) {
            return Some(lost);
        }
        if keeps_lock && (is_blind || self.node.consensus.has_bug(SeededBug::ProvisionalAnswers)) {
            *provisional = earlier.max(read);
            return published;
        }
        published.max(read).max(earlier)
    }
}
