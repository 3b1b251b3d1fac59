//! Explicit transactions: which version one reads first, and which of its replies may leave before that version is
//! committed.
//!
//! | Transaction | Reads | Its replies wait for the version |
//! |---|---|---|
//! | has the write lock | the newest version | only the one that ends it; the others are *provisional* |
//! | has a reservation, after a conflict | the newest version | yes |
//! | other | the committed one | no need |
//!
//! So writers follow each other without a round of replication between them. With [`Reads::Quorum`] no reply is
//! provisional. `engine::forecast` decides on reservations; `runtime::sql` moves other transactions to the newest version
//! when they write.

use super::{Client, SqlState};
use crate::base::Time;
use crate::codec::client::failure;
use crate::consensus::{Reads, SeededBug};
use crate::engine::class::Fingerprint;
use crate::engine::forecast::Ending;
use crate::engine::jobs::{Outcome, SqlRequest, Stage};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::core::Core;
use crate::node::effect::Effect;
use crate::session::{Reply, Sql};

/// A client's transaction, as of its last request.
#[derive(Debug, Default)]
pub(in crate::node) struct Transaction {
    stage: Stage,
    /// The newest version that provisional replies have shown.
    provisional: Option<u64>,
}

impl Client {
    /// The statement's fingerprint, if it may be the first read of an open transaction that may write.
    fn first_read(&self, sql: &Sql) -> Option<Fingerprint> {
        if self.transaction.stage != Stage::Begun || self.is_read_only() {
            return None;
        }
        let class = self.running.filter(|class| !class.bounds)?;
        match sql {
            Sql::Exec { params, .. }
            | Sql::Query { params, .. }
            | Sql::ExecSql { params, .. }
            | Sql::QuerySql { params, .. } => Some(class.fingerprint.with_params(params)),
            Sql::Prepare { .. } | Sql::Finalize { .. } | Sql::Pages(_) => None,
        }
    }
}

impl Core {
    /// Runs a statement that does not look like a write. The first read of a transaction may wait for a reservation
    /// before.
    pub(super) fn run_read(&mut self, conn: ConnectionId, db: DatabaseId, sql: Sql, now: Time) {
        let leads = self.is_leading();
        let (Some(client), Some(state)) = (self.clients.get_mut(&conn), self.databases.get_mut(db)) else {
            return;
        };
        if let Some(first) = client.first_read(&sql).filter(|_| leads && state.queue.may_reserve(conn))
            && state.forecasts.handle_first_read(conn, first, state.database.committed_seq(), now)
        {
            client.sql = SqlState::AwaitsLock { request: Some(SqlRequest::Client(sql)), since: now };
            return state.queue.handle_reservation_request(conn, now);
        }
        // The statement for which the reservation was made may have read nothing.
        let is_reserved = state.queue.is_reserved_by(conn);
        let request = if is_reserved { SqlRequest::Reserved(sql) } else { SqlRequest::Client(sql) };
        state.queue.handle_activity(conn);
        client.sql = SqlState::Running;
        self.effects.push_back(Effect::RunSql { conn, request });
    }

    /// The write lock is reserved for the client, unless the evidence for that has gone meanwhile.
    pub(super) fn start_reserved(&mut self, conn: ConnectionId, db: DatabaseId, now: Time) {
        let Some(state) = self.databases.get_mut(db) else { return };
        if let Some(SqlState::AwaitsLock { request, .. }) = self.clients.get_mut(&conn).map(|it| &mut it.sql)
            && state.forecasts.handle_turn(conn, now)
        {
            *request = request.take().map(|request| match request {
                SqlRequest::Client(sql) => SqlRequest::Reserved(sql),
                other => other,
            });
            state.queue.run_reservation(conn, now);
            self.counters.reservations += 1;
        } else {
            state.queue.end_reservation(conn);
        }
        state.sync_grant();
        self.start_granted(conn, db, now);
    }

    /// The client has lost its reservation to others that waited.
    pub(super) fn note_lapsed(&mut self, conn: ConnectionId, db: DatabaseId, now: Time) {
        self.counters.reservations_unused += 1;
        if let Some(state) = self.databases.get_mut(db) {
            state.forecasts.handle_lapsed(conn, now);
        }
    }

    /// Uncommitted versions were discarded on a full disk. Idle transactions that have read one are rolled back now:
    /// the rest of a text such as "ROLLBACK; INSERT ..." must not run. Others fail with their next reply.
    pub(in crate::node) fn roll_back_provisional(&mut self) {
        let has_lost = |client: &Client| {
            let state = client.database.and_then(|db| self.databases.get(db));
            state.zip(client.transaction.provisional).is_some_and(|(it, seq)| it.database.was_discarded(seq))
        };
        let idle = self.clients.iter_mut().filter(|(_, it)| matches!(it.sql, SqlState::Idle) && has_lost(it));
        let idle = idle.map(|(conn, client)| {
            client.transaction.provisional = None;
            *conn
        });
        for conn in idle.collect::<Vec<_>>() {
            self.roll_back(conn, failure::FULL);
        }
    }

    /// The client's reply begins or ceases to wait for the cluster.
    pub(super) fn note_reply_waits(&mut self, conn: ConnectionId, waits: bool, now: Time) {
        let Some(db) = self.clients.get(&conn).and_then(|client| client.database) else { return };
        if self.databases.get(db).is_some_and(|state| state.queue.is_reserved_by(conn))
            && let Some(state) = self.databases.get_mut(db)
        {
            match waits {
                true => state.queue.stop_reservation(conn, now),
                false => state.queue.run_reservation(conn, now),
            }
        }
    }

    /// A request has ended: forecasts learn what became of the transaction.
    pub(super) fn follow_transaction(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        outcome: &Outcome,
        now: Time,
    ) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let before = std::mem::replace(&mut client.transaction.stage, outcome.stage);
        self.counters.refreshed += u64::from(outcome.refreshed);
        let Some(state) = self.databases.get_mut(db).filter(|_| before != Stage::None) else { return };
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

    /// The version that a reply must wait for, of those that it has `read` and made. `writes_on`: the connection had
    /// or took the write lock, and has kept it. A version that is lost goes first: the reply fails then.
    pub(super) fn version_to_await(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        (read, published): (Option<u64>, Option<u64>),
        writes_on: bool,
    ) -> Option<u64> {
        let forgets = self.consensus.has_bug(SeededBug::ProvisionalEnd);
        let provisional = &mut self.clients.get_mut(&conn)?.transaction.provisional;
        let earlier = provisional.take().filter(|_| !forgets);
        let is_lost =
            |seq: &u64| self.databases.get(db).is_some_and(|state| state.database.was_discarded(*seq));
        if let Some(lost) = published.filter(is_lost).or(earlier.filter(is_lost)) {
            return Some(lost);
        }
        if writes_on && self.config.consensus.reads == Reads::Lease {
            *provisional = earlier.max(read);
            return published;
        }
        published.max(read).max(earlier)
    }
}
