//! The life of a statement: it waits for the write lock, runs on an SQL thread, and then waits for the commit
//! of the version that its reply depends on.

use super::transactions::ReplyVersions;
use super::{ActiveClient, SqlState};
use crate::base::VersionSeq;
use crate::codec::client::{Failure, failure};
use crate::consensus::{ReadIndexId, SeededBug};
use crate::engine::activity::CallKind;
use crate::engine::class::StatementClass;
use crate::engine::jobs::{Outcome, Progress, SqlRequest, Stage};
use crate::engine::{ConnectionId, DatabaseId, Hold};
use crate::node::clients::follower_reads::check_follower_reads;
use crate::node::clients::linearizable_reads::Unblocked;
use crate::node::clients::pages::{self, PagesAccess};
use crate::node::effect::Effect;
use crate::session::{Reply, Sql};

impl ActiveClient<'_, '_> {
    /// Begins the trace of a request, and returns the class of the statement that it runs, if any. A prepared text is
    /// classified once.
    fn classify(&mut self, db: DatabaseId, request: &Sql) -> Option<StatementClass> {
        let statements = &mut self.client.statements;
        let monitor = &mut self.counters.activity;
        let node = &*self.node;
        let (class, text) = match request {
            Sql::Exec { stmt, .. } | Sql::Query { stmt, .. } => statements.prepared.get(stmt)?.clone(),
            Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } | Sql::Prepare { sql, .. } => {
                let class = StatementClass::of_text(sql);
                let only_first = class.is_script && matches!(request, Sql::Prepare { .. });
                (
                    class,
                    monitor.table.text_of((db, || node.name_of(db)), (sql, class.fingerprint), only_first),
                )
            }
            Sql::Pages(request) => {
                (pages::class(request), monitor.table.label(node.name_of(db), pages::label(request)))
            }
            Sql::Finalize { stmt } => {
                statements.prepared.remove(stmt);
                return None;
            }
        };
        let call = match request {
            Sql::Prepare { stmt, .. } => {
                statements.preparing = Some((*stmt, class));
                CallKind::Prepare
            }
            _ if class.only_bounds() && !matches!(request, Sql::Pages(_)) => CallKind::Boundary,
            _ => CallKind::Statement,
        };
        self.client.trace.handle_request(call, text, &mut monitor.slow_log, node.now);
        (call != CallKind::Prepare).then_some(class)
    }

    /// Records in the trace that the request's wait, if any, for the write lock or for its client has ended.
    pub(super) fn trace_wait(&mut self) {
        let trace = &mut self.client.trace;
        let log = &mut self.counters.activity.slow_log;
        match self.client.sql {
            SqlState::AwaitsLock { since, .. } => trace.handle_waited(since, log, self.node.now),
            SqlState::SendsRows => trace.handle_resumed(log, self.node.now),
            _ => {}
        }
    }

    fn trace_progress(&mut self, db: DatabaseId, progress: &Progress) {
        let trace = &mut self.client.trace;
        let monitor = &mut self.counters.activity;
        let now = self.node.now;
        match progress {
            Progress::Done(outcome) => trace.handle_outcome(outcome, monitor, now),
            Progress::Batch { .. } | Progress::NeedsLock { .. } => {
                trace.handle_paused(self.node.holds_lock(self.conn, db), monitor, now)
            }
        }
    }

    /// Starts a request, or lets it wait for the write lock. Returns the request's number if its interrupt has arrived
    /// together with it. `is_draining`: a transfer of leadership waits for programs.
    ///
    /// # Errors
    /// The request is refused, and still needs its reply.
    pub fn run_sql(
        &mut self,
        sql: Sql,
        access: PagesAccess,
        is_draining: bool,
    ) -> Result<Option<u64>, Failure> {
        let conn = self.conn;
        let leads = self.node.replica.is_leading();
        if let Sql::Pages(request) = &sql {
            access.check(request, leads)?;
        }
        if !self.client.is_idle() {
            return Err(failure::NO_DATABASE);
        }
        let db = self.client.database.ok_or(failure::NO_DATABASE)?;
        self.check_quarantine(db, &sql)?;
        self.client.statements.running = self.classify(db, &sql);
        let client = &mut *self.client;
        let mut class = client.statements.running.unwrap_or_default();
        // SQLite refuses the writes of a read-only client, without the write lock.
        class.writes &= !client.is_read_only();
        if class.writes && !leads {
            return Err(failure::NOT_LEADER);
        }
        self.counters.statements += 1;
        if let Sql::Pages(request) = &sql {
            client.program.handle_request(request, is_draining, self.node);
            client.transaction.is_lost &= request.continues_transaction();
        }
        client.confirmation.handle_started(db, &sql, class, self.reads, self.node);
        // A statement that will probably be refused does not wait for the write lock.
        if !class.writes || client.transaction.is_lost {
            self.run_read(db, sql);
        } else if let Some(state) = self.node.databases.get_mut(db) {
            let request = SqlRequest::Client(sql);
            let wait = pages::wait(&request, &state.queue);
            client.sql = SqlState::AwaitsLock { request: Some(request), since: self.node.now };
            state.queue.handle_request_within(conn, wait, self.node.now);
        }
        Ok(self.client.session.early_interrupt())
    }

    /// The client has acquired the write lock. Returns whether its request still waited for the lock.
    pub fn start_granted(&mut self) -> bool {
        let SqlState::AwaitsLock { request, since } = &mut self.client.sql else { return false };
        let first_attempt = self.client.program.end_wait(*since);
        self.counters.writers_waited.record(self.node.now.since(first_attempt));
        self.node.outbox.push(match request.take() {
            Some(request) => Effect::RunSql { conn: self.conn, request },
            None => Effect::ResumeSql { conn: self.conn },
        });
        self.trace_wait();
        self.client.sql = SqlState::Running;
        self.on_database(|state, conn, now| state.queue.handle_started(conn, now));
        true
    }

    /// The client has read the rows that were sent: its query continues.
    pub fn resume(&mut self) {
        self.trace_wait();
        self.client.sql = SqlState::Running;
        self.on_database(|state, conn, _| state.queue.handle_activity(conn));
        self.node.outbox.push(Effect::ResumeSql { conn: self.conn });
    }

    /// The request ended or paused. If it needs the write lock, `holder` is another client that has the lock, and
    /// whether that client runs nothing.
    pub fn handle_ran(&mut self, db: DatabaseId, progress: Progress, holder: Option<(ConnectionId, bool)>) {
        self.trace_progress(db, &progress);
        let state = std::mem::replace(&mut self.client.sql, SqlState::Idle);
        if let SqlState::Cancelled { replies } = state {
            self.close_sql();
            if replies {
                self.fail(self.lost_request(match progress {
                    Progress::Done(Outcome { changed_from, .. }) | Progress::NeedsLock { changed_from } => {
                        changed_from
                    }
                    Progress::Batch { .. } => None,
                }));
            }
            return;
        }
        if let Progress::Done(outcome) = &progress {
            self.client.transaction.is_lost = outcome.lost_transaction;
        }
        if matches!(state, SqlState::Running)
            && let Err(failure) = self.check_still_fresh(&progress)
        {
            // The client knows of no transaction that the statement began, and would keep reading its
            // version.
            return self.fail_and_roll_back(failure);
        }
        match progress {
            Progress::NeedsLock { changed_from } => self.queue_again(db, changed_from, holder),
            Progress::Batch { messages, read_seq } => self.hold_rows(db, messages, read_seq),
            Progress::Done(outcome) => self.finish(db, outcome),
        }
    }

    /// Checks the staleness of a follower read again when its statement returns with a reply, since this process may
    /// have been suspended.
    fn check_still_fresh(&self, progress: &Progress) -> Result<(), Failure> {
        let replies =
            !matches!(progress, Progress::Done(Outcome { reply: None, .. }) | Progress::NeedsLock { .. });
        let is_follower_read = self.client.options.follower_reads && !self.node.replica.is_leading();
        if replies && is_follower_read { check_follower_reads(true, self.node) } else { Ok(()) }
    }

    /// Queues the request again after it has failed to take the write lock, and reports the lock's holder to
    /// the queue.
    fn queue_again(
        &mut self,
        db: DatabaseId,
        changed_from: Option<VersionSeq>,
        holder: Option<(ConnectionId, bool)>,
    ) {
        self.client.transaction.is_stopping = false;
        self.client.statements.changed_from = changed_from;
        self.client.sql = SqlState::AwaitsLock { request: None, since: self.node.now };
        // The client also waits when too many transactions are uncommitted.
        self.node.databases.pause_or_resume(db);
        self.on_database(|state, conn, now| {
            if holder.is_none() && state.queue.is_paused() {
                state.queue.handle_done(conn, false, now);
                state.queue.handle_request(conn, now);
            } else {
                state.queue.handle_refused(conn, holder, now);
            }
        });
        if self.client.session.is_interrupted() {
            // The interrupt came while the request ended with `NeedsLock`, and would be lost.
            self.interrupt();
        }
        self.advance_cancel();
    }

    /// A query has paused with full messages of rows.
    fn hold_rows(&mut self, db: DatabaseId, messages: Vec<u8>, read_seq: Option<VersionSeq>) {
        self.client.silent_since = None;
        let holds_lock = self.node.holds_lock(self.conn, db);
        // Other clients may have to wait for this one from here on, so its idle timeout starts.
        self.on_database(|state, conn, now| state.queue.handle_done(conn, holds_lock, now));
        if self.client.transaction.is_stopping {
            return self.stop_rows();
        }
        self.client.confirmation.handle_rows(holds_lock, self.reads, self.node);
        let versions =
            ReplyVersions { read: read_seq, published: None, keeps_lock: holds_lock, is_blind: false };
        self.hold_or_send(db, Reply::RowsPart(messages), versions);
    }

    fn finish(&mut self, db: DatabaseId, mut outcome: Outcome) {
        self.follow_cancel(&mut outcome);
        self.on_database(|state, conn, now| state.queue.handle_done(conn, outcome.holds_lock, now));
        self.node.databases.pause_or_resume(db);
        self.follow_transaction(db, &outcome);
        let was_interrupted =
            matches!(&outcome.reply, Some(Reply::Failure(it)) if it.code == failure::INTERRUPTED.code);
        if self.client.transaction.is_stopping && was_interrupted {
            return self.stop_rows();
        }
        // This was the internal rollback of a stopped reader, or the request ended before the interrupt. If the client
        // keeps its version, the next check finds it.
        self.client.transaction.is_stopping = false;
        self.client.confirmation.handle_ended(&outcome, self.reads, self.node);
        let statements = &mut self.client.statements;
        statements.changed_from = outcome.changed_from;
        let prepared = statements.preparing.take().zip(outcome.prepared_writes);
        statements.preparing =
            prepared.map(|((stmt, class), writes)| (stmt, StatementClass { writes, ..class }));
        match outcome.reply {
            Some(reply) => {
                let versions = ReplyVersions {
                    read: outcome.read_seq,
                    published: outcome.published,
                    keeps_lock: outcome.stage == Stage::Writing && !outcome.released_lock,
                    is_blind: outcome.is_blind,
                };
                self.hold_or_send(db, reply, versions);
            }
            None => self.needs_poll = true,
        }
    }

    /// Sends the reply, or holds it until the versions that it has read and made are committed.
    fn hold_or_send(&mut self, db: DatabaseId, reply: Reply, versions: ReplyVersions) {
        let seq = self.version_to_await(db, versions);
        self.client.sql = SqlState::HoldsReply { reply, version: seq };
        match seq.map_or(Hold::Committed, |seq| self.node.databases.hold(db, seq, self.conn)) {
            Hold::Committed => self.send_held(),
            Hold::Held if self.node.consensus.has_bug(SeededBug::UnheldReply) => self.send_held(),
            Hold::Held => self.note_reply_waits(true),
            Hold::Discarded if seq.is_some_and(|seq| self.node.was_malformed(db, seq)) => {
                self.fail_and_roll_back(failure::malformed_transaction());
            }
            // The transaction was finished while the disk became full.
            Hold::Discarded => self.fail_held(),
        }
    }

    /// The version of the held reply is committed: sends the reply, unless it still needs a read index.
    pub fn send_held(&mut self) {
        let SqlState::HoldsReply { version, .. } = self.client.sql else { return };
        if let Some((db, seq)) = self.client.database.zip(version)
            && let Err(broken) = self.node.databases.check_committed(db, seq)
        {
            self.broken = Some(broken);
            return;
        }
        let waits = self.client.confirmation.blocks_reply();
        self.note_reply_waits(waits);
        if waits {
            return;
        }
        match std::mem::replace(&mut self.client.sql, SqlState::Idle) {
            SqlState::HoldsReply { reply: rows @ Reply::RowsPart(_), .. } => {
                self.client.sql = SqlState::SendsRows;
                self.needs_poll = true;
                self.send(rows);
            }
            SqlState::HoldsReply { mut reply, .. } => {
                self.client.program.complete(&mut reply, self.client.database, self.node);
                self.reply(reply);
            }
            other => self.client.sql = other,
        }
    }

    /// This read index is confirmed. Returns whether a queued request has waited for it.
    pub fn handle_read_index(&mut self, ticket: ReadIndexId) -> bool {
        let unblocked = self.client.confirmation.handle_read_index(ticket);
        if unblocked == Some(Unblocked::Reply) {
            self.send_held();
        }
        unblocked == Some(Unblocked::Request)
    }
}
