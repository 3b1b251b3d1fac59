//! Statements of clients: write lock, SQL thread, commit of the version that the reply depends on.

use super::{Client, Queued, SqlState, lost_request, pages};
use crate::base::{Time, limits};
use crate::codec::client::{Failure, failure};
use crate::engine::class::StatementClass;
use crate::engine::jobs::{LostTransaction, Outcome, Progress, SqlRequest, Stage};
use crate::engine::{ConnectionId, DatabaseId, Hold, QueueEffect};
use crate::node::core::Core;
use crate::node::effect::Effect;
use crate::session::{Reply, Sql};

/// Failure for the client of an idle transaction.
fn idled_too_long() -> Failure {
    Failure::new(
        failure::LOCKED.code,
        "database is locked: this connection's transaction idled while others waited to write",
    )
}

impl Client {
    /// The class of the statement that a request runs, if any. A prepared text is classified once.
    fn classify(&mut self, sql: &Sql) -> Option<StatementClass> {
        match sql {
            Sql::Exec { stmt, .. } | Sql::Query { stmt, .. } => return self.prepared.get(stmt).copied(),
            Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } => {
                return Some(StatementClass::of_text(sql));
            }
            Sql::Pages(request) => return Some(pages::class(request)),
            Sql::Prepare { stmt, sql, .. } => self.preparing = Some((*stmt, StatementClass::of_text(sql))),
            Sql::Finalize { stmt } => drop(self.prepared.remove(stmt)),
        }
        None
    }
}

impl Core {
    /// The class of the statement that the client's request runs, if it runs one.
    #[must_use]
    pub fn running_statement(&self, conn: ConnectionId) -> Option<StatementClass> {
        self.clients.get(&conn)?.running
    }

    /// A request on the client's connection ended or paused.
    pub fn handle_sql_ran(&mut self, conn: ConnectionId, progress: Progress, now: Time) {
        let Some(db) = self.clients.get(&conn).and_then(|client| client.database) else { return };
        self.check_pages_whole(db, now);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        self.databases.note_ran(db);
        let state = std::mem::replace(&mut client.sql, SqlState::Idle);
        if let SqlState::Cancelled { replies } = state {
            self.close_sql(conn, now);
            if replies {
                let changed_from = match &progress {
                    Progress::Done(Outcome { changed_from, .. }) | Progress::NeedsLock { changed_from } => {
                        *changed_from
                    }
                    Progress::Batch { .. } => None,
                };
                let failure = lost_request(&self.databases, Some(db), changed_from);
                self.fail(conn, &failure, now);
            }
            return self.run_until_idle(now);
        }
        if let Progress::Done(outcome) = &progress {
            client.lost_transaction = outcome.lost_transaction;
        }
        if matches!(state, SqlState::Running) && self.refuse_if_old(conn, &progress, now) {
            return self.run_until_idle(now);
        }
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match progress {
            Progress::NeedsLock { changed_from } => {
                let interrupted = client.session.is_interrupted();
                client.stopping = false;
                client.changed_from = changed_from;
                client.sql = SqlState::AwaitsLock { request: None, since: now };
                self.queue_again(conn, db, now);
                if interrupted {
                    // The interrupt came while the request ended with `NeedsLock`, and would be lost.
                    self.interrupt(conn, now);
                }
            }
            Progress::Batch { messages, read_seq } => {
                let stopping = client.stopping;
                client.sql = SqlState::HoldsReply(Reply::RowsPart(messages));
                let holds_lock = self.holds_lock(conn, db);
                if let Some(state) = self.databases.get_mut(db) {
                    // Other clients may have to wait for this one from here on, so its idle timeout starts.
                    state.queue.handle_done(conn, holds_lock, now);
                }
                if stopping {
                    self.stop_rows(conn);
                } else {
                    self.decide_rows_wait(conn, holds_lock, now);
                    let seq = self.version_to_await(conn, db, (read_seq, None), holds_lock);
                    self.hold_or_send(conn, db, seq, now);
                }
            }
            Progress::Done(outcome) => self.finish(conn, db, outcome, now),
        }
        self.run_until_idle(now);
    }

    /// The write lock was taken: the queue notes its holder, and `conn` waits.
    pub(in crate::node) fn queue_again(&mut self, conn: ConnectionId, db: DatabaseId, now: Time) {
        let is_idle = |owner| self.clients.get(&owner).is_some_and(|client| client.sql.runs_nothing());
        let Some(state) = self.databases.get(db) else { return };
        let taken =
            state.database.lock_holder().map(|owner| ConnectionId(owner.0)).filter(|owner| *owner != conn);
        let taken = taken.map(|owner| (owner, is_idle(owner)));
        // The client also waits when too many transactions are uncommitted.
        self.databases.pause_or_resume(db);
        if let Some(state) = self.databases.get_mut(db) {
            if taken.is_none() && state.queue.is_paused() {
                state.queue.handle_done(conn, false, now);
                state.queue.handle_request(conn, now);
            } else {
                state.queue.handle_refused(conn, taken, now);
            }
        }
    }

    pub(in crate::node) fn finish(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        outcome: Outcome,
        now: Time,
    ) {
        if let Some(state) = self.databases.get_mut(db) {
            state.queue.handle_done(conn, outcome.holds_lock, now);
        }
        self.databases.pause_or_resume(db);
        self.follow_transaction(conn, db, &outcome, now);
        if self.end_stopped_reader(conn, &outcome) {
            return;
        }
        self.decide_read_wait(conn, &outcome, now);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.changed_from = outcome.changed_from;
        let prepared = client.preparing.take().zip(outcome.prepared_writes);
        client.preparing =
            prepared.map(|((stmt, prepared), writes)| (stmt, StatementClass { writes, ..prepared }));
        match outcome.reply {
            Some(reply) => {
                client.sql = SqlState::HoldsReply(reply);
                let writes_on = outcome.stage == Stage::Writing && !outcome.released_lock;
                let seq = self.version_to_await(conn, db, (outcome.read_seq, outcome.published), writes_on);
                self.hold_or_send(conn, db, seq, now);
            }
            None => self.serve(conn, now),
        }
    }

    pub(in crate::node) fn hold_or_send(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        seq: Option<u64>,
        now: Time,
    ) {
        match seq.map_or(Hold::Committed, |seq| self.databases.hold(db, seq, conn)) {
            Hold::Committed => self.send_held(conn, now),
            Hold::Held => self.note_reply_waits(conn, true, now),
            // The transaction was finished while the disk became full.
            Hold::Discarded => self.fail_held(conn),
        }
    }

    /// Sends the reply that waited for its version.
    pub(in crate::node) fn send_held(&mut self, conn: ConnectionId, now: Time) {
        let waits = self.awaits_read_index(conn);
        self.note_reply_waits(conn, waits, now);
        if waits {
            return;
        }
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match std::mem::replace(&mut client.sql, SqlState::Idle) {
            SqlState::HoldsReply(Reply::RowsPart(messages)) => {
                client.sql = SqlState::SendsRows;
                client.session.handle_reply(Reply::RowsPart(messages));
                self.effects.push_back(Effect::Flush { conn });
                self.serve(conn, now);
            }
            SqlState::HoldsReply(mut reply) => {
                self.complete_pages(conn, &mut reply);
                self.reply(conn, reply, now);
            }
            other => client.sql = other,
        }
    }

    pub(in crate::node) fn resume(&mut self, conn: ConnectionId) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        client.sql = SqlState::Running;
        if let Some(state) = client.database.and_then(|db| self.databases.get_mut(db)) {
            state.queue.handle_activity(conn);
        }
        self.effects.push_back(Effect::ResumeSql { conn });
    }

    pub(in crate::node) fn clean_up(&mut self, conn: ConnectionId, request: SqlRequest) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        (client.sql, client.running) = (SqlState::CleaningUp, None);
        self.effects.push_back(Effect::RunSql { conn, request });
    }

    pub(in crate::node) fn interrupt(&mut self, conn: ConnectionId, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if matches!(client.queued, Some(Queued::Sql(_))) {
            // It has not begun: this node does not serve clients yet.
            return self.fail(conn, &failure::INTERRUPTED, now);
        }
        match client.sql {
            SqlState::Running | SqlState::Cancelled { .. } => {
                self.effects.push_back(Effect::InterruptSql { conn });
            }
            SqlState::AwaitsLock { .. } => {
                if let Some(state) = client.database.and_then(|db| self.databases.get_mut(db)) {
                    state.queue.handle_withdrawn(conn, now);
                }
                self.fail_waiting(conn, failure::INTERRUPTED, now);
            }
            // Too late, or the reply comes soon.
            SqlState::None
            | SqlState::Opening
            | SqlState::Idle
            | SqlState::CleaningUp
            | SqlState::HoldsReply(_)
            | SqlState::SendsRows
            | SqlState::Closing => {}
        }
    }

    /// Applies interrupts that arrived together with their statements, if those still run.
    pub(in crate::node) fn apply_early_interrupts(&mut self, now: Time) {
        // The queue is in the order of the due times.
        while let Some(&(at, conn, number)) = self.early_interrupts.front()
            && at <= now
        {
            self.early_interrupts.pop_front();
            if let Some(client) = self.clients.get_mut(&conn) {
                client.session.apply_early_interrupt(number);
                self.serve(conn, now);
            }
        }
    }

    pub(in crate::node) fn run_sql(&mut self, conn: ConnectionId, sql: Sql, now: Time) {
        let leads = self.is_leading();
        if let Sql::Pages(request) = &sql
            && let Err(failure) = self.check_pages(request)
        {
            return self.fail(conn, &failure, now);
        }
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let Some(db) = client.database.filter(|_| matches!(client.sql, SqlState::Idle)) else {
            return self.fail(conn, &failure::NO_DATABASE, now);
        };
        client.running = client.classify(&sql);
        let StatementClass { writes, bounds, .. } = client.running.unwrap_or_default();
        // SQLite refuses the writes of a read-only client, without the write lock.
        let writes = writes && !client.is_read_only();
        if writes && !leads {
            return self.fail(conn, &failure::NOT_LEADER, now);
        }
        if let Some(number) = client.session.early_interrupt() {
            self.early_interrupts.push_back((now.after(limits::EARLY_INTERRUPT_GRACE), conn, number));
        }
        self.counters.statements += 1;
        self.readers.handle_statement(now);
        if let Sql::Pages(request) = &sql {
            self.begin_pages(conn, request, now);
        }
        self.begin_confirmation(conn, db, &sql, (writes, bounds), now);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        // A statement that will probably be refused does not wait for the write lock.
        if !writes || client.lost_transaction {
            return self.run_read(conn, db, sql, now);
        }
        let Some(state) = self.databases.get_mut(db) else { return };
        let request = SqlRequest::Client(sql);
        let wait = pages::wait(&request, &state.queue);
        client.sql = SqlState::AwaitsLock { request: Some(request), since: now };
        state.queue.handle_request_within(conn, wait, now);
    }

    /// A thread has used the database. If one panicked while it changed the pages, these may be damaged, and so
    /// may all replies from them: the node serves nobody any more. SQLite may have made an error of the panic.
    pub(in crate::node) fn check_pages_whole(&mut self, db: DatabaseId, now: Time) {
        if self.databases.get(db).is_some_and(|state| state.database.is_broken()) {
            self.consensus.fail("a thread panicked while it changed a database's pages");
            self.run_until_idle(now);
        }
    }

    /// Carries out the decisions of the writers' queues.
    pub(in crate::node) fn run_queues(&mut self, now: Time) {
        while let Some((db, effect)) = self.databases.poll_effect() {
            match effect {
                QueueEffect::Grant(conn) | QueueEffect::NotReserved(conn) => {
                    self.start_granted(conn, db, now)
                }
                QueueEffect::Lapsed(conn) => self.note_lapsed(conn, db, now),
                QueueEffect::Reserved(conn) => self.start_reserved(conn, db, now),
                QueueEffect::Busy(conn) => self.fail_waiting(conn, failure::LOCKED, now),
                QueueEffect::Stalled(conn) => {
                    self.fail_waiting(conn, failure::STALLED, now);
                    self.hand_over_for_pages("writers have waited too long", now);
                }
                QueueEffect::RollBack(conn) => self.roll_back_idle(conn, db, now),
            }
        }
    }

    /// The version that the client's reply waited for is lost: the disk is full. A transaction or query that
    /// saw it must not go on.
    pub(in crate::node) fn fail_held(&mut self, conn: ConnectionId) {
        if self.clients.get(&conn).is_some_and(|client| matches!(client.sql, SqlState::HoldsReply(_))) {
            self.fail_and_roll_back(conn, failure::FULL);
        }
    }

    /// Fails the current request, and rolls back its connection before the next one begins.
    pub(in crate::node) fn fail_and_roll_back(&mut self, conn: ConnectionId, failure: Failure) {
        let waits_to_start =
            |client: &Client| matches!(client.sql, SqlState::AwaitsLock { request: Some(_), .. });
        let failed = !self.clients.get(&conn).is_some_and(waits_to_start);
        self.end_request(conn, Reply::Failure(failure.clone()));
        let lost = LostTransaction { failure, reported: true };
        self.clean_up(conn, SqlRequest::Rollback { lost, failed });
    }

    /// Rolls back the client's transaction, if it has one, while no request runs.
    pub(in crate::node) fn roll_back(&mut self, conn: ConnectionId, failure: Failure) {
        let lost = LostTransaction { failure, reported: false };
        self.clean_up(conn, SqlRequest::Rollback { lost, failed: false });
    }

    /// Fails the current request, if it waits for the write lock.
    fn fail_waiting(&mut self, conn: ConnectionId, failure: Failure, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match std::mem::replace(&mut client.sql, SqlState::Idle) {
            SqlState::AwaitsLock { request: Some(_), .. } => self.reply(conn, Reply::Failure(failure), now),
            // The SQLite connection still has the paused request, with all its parameters.
            SqlState::AwaitsLock { request: None, .. } => {
                self.end_request(conn, Reply::Failure(failure));
                self.clean_up(conn, SqlRequest::Abandon);
            }
            other => client.sql = other,
        }
    }

    pub(in crate::node) fn start_granted(&mut self, conn: ConnectionId, db: DatabaseId, now: Time) {
        if let Some(client) = self.clients.get_mut(&conn)
            && let SqlState::AwaitsLock { request, since } = &mut client.sql
        {
            let (request, since) = (request.take(), *since);
            client.sql = SqlState::Running;
            self.counters.writers_waited.record(now.since(since));
            self.effects.push_back(match request {
                Some(request) => Effect::RunSql { conn, request },
                None => Effect::ResumeSql { conn },
            });
        } else if let Some(state) = self.databases.get_mut(db) {
            state.queue.handle_done(conn, false, now);
        }
    }

    pub(in crate::node) fn roll_back_idle(&mut self, conn: ConnectionId, db: DatabaseId, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        match client.sql {
            SqlState::Idle if client.queued.is_none() => {
                self.roll_back(conn, idled_too_long());
            }
            // The client does not read the rows that it requested.
            SqlState::SendsRows => self.fail_and_roll_back(conn, idled_too_long()),
            _ => {
                // The transaction waits for this node, not for its client: the queue checks it again later.
                if let Some(state) = self.databases.get_mut(db) {
                    state.queue.handle_done(conn, true, now);
                }
                return;
            }
        }
        self.counters.rolled_back += 1;
        log::warn!("a transaction idled while others waited to write: rolled back");
    }
}
