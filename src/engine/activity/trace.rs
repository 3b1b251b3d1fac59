//! Timing of one connection: its request, its transaction, and its hold of the write lock.

use std::sync::Arc;
use std::time::Duration;

use super::{ActivityMonitor, SlowLog, StatementText};
use crate::base::Time;
use crate::codec::client::activity::{ActiveConnection, State, Totals};
use crate::codec::client::code;
use crate::engine::jobs::{Outcome, Stage};
use crate::session::Reply;

/// `SQLITE_ERROR`, the result code for an invalid statement.
const ERROR: u64 = 1;

/// What a request does with its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The request only compiles the text, and appears in the statistics only if that fails.
    Prepare,
    /// The request only begins or ends a transaction, which says little about a lock holder.
    Boundary,
    Statement,
}

/// The timing of one connection's request, transaction and write lock.
#[derive(Debug)]
pub struct ConnectionTrace {
    /// The ID that administrators see.
    id: u64,
    /// The current or last statement.
    text: Option<Arc<StatementText>>,
    request: Option<Request>,
    /// When the last request began, paused, resumed or ended.
    changed_at: Time,
    transaction_since: Option<Time>,
    hold: Option<LockHold>,
}

#[derive(Debug)]
struct Request {
    call: CallKind,
    since: Time,
    /// The time that the client took to read rows.
    paused_ns: u64,
    totals: Totals,
    is_logged: bool,
}

#[derive(Debug)]
struct LockHold {
    since: Time,
    /// The statement to which the lock time is attributed: the first one that is not a
    /// [`CallKind::Boundary`], once there is one.
    text: Option<Arc<StatementText>>,
    has_statement: bool,
    /// When the first writer that was refused began to wait.
    refused_since: Option<Time>,
    is_logged: bool,
}

fn ns(from: Time, to: Time) -> u64 {
    to.0.saturating_sub(from.0)
}

impl ConnectionTrace {
    pub fn new(id: u64) -> Self {
        Self { id, text: None, request: None, changed_at: Time(0), transaction_since: None, hold: None }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// The current or last statement.
    pub fn text(&self) -> Option<Arc<StatementText>> {
        self.text.clone()
    }

    pub fn handle_request(
        &mut self,
        call: CallKind,
        text: Option<Arc<StatementText>>,
        log: &mut SlowLog,
        now: Time,
    ) {
        self.text = text;
        self.changed_at = now;
        self.request =
            Some(Request { call, since: now, paused_ns: 0, totals: Totals::default(), is_logged: false });
        log.handle_start(now);
    }

    /// Records a wait for the write lock, whether or not the request got the lock.
    pub fn handle_waited(&mut self, since: Time, log: &mut SlowLog, now: Time) {
        if let Some(request) = &mut self.request {
            request.totals.lock_wait_ns += ns(since, now);
        }
        self.changed_at = now;
        log.handle_start(now);
    }

    /// The request pauses, for its client or for the write lock.
    pub fn handle_paused(&mut self, holds_lock: bool, monitor: &mut ActivityMonitor, now: Time) {
        if holds_lock {
            self.note_lock();
        } else {
            self.release_lock(0, monitor, now);
        }
        self.changed_at = now;
    }

    /// The client has read its rows.
    pub fn handle_resumed(&mut self, log: &mut SlowLog, now: Time) {
        if let Some(request) = &mut self.request {
            request.paused_ns += ns(self.changed_at, now);
        }
        self.changed_at = now;
        log.handle_start(now);
    }

    /// SQLite is done with a request of the client or of the node.
    pub fn handle_outcome(&mut self, outcome: &Outcome, monitor: &mut ActivityMonitor, now: Time) {
        if outcome.reply.as_ref().and_then(Reply::failure_code) == Some(ERROR) {
            self.text = self.text.take().and_then(|text| monitor.table.rejected(text));
        }
        let work = &outcome.work;
        if let Some(Request { totals, .. }) = &mut self.request {
            totals.rows = work.rows;
            totals.full_scan_steps = work.full_scan_steps;
            totals.sorts = work.sorts;
            totals.auto_index_rows = work.auto_index_rows;
        }
        if outcome.released_lock
            || outcome.published.is_some()
            || (self.hold.is_some() && !outcome.holds_lock)
        {
            self.note_lock();
            self.release_lock(work.pages_written, monitor, now);
            self.transaction_since = None;
            self.changed_at = now;
        }
        if outcome.holds_lock {
            self.note_lock();
        }
        let is_open = outcome.holds_lock || outcome.stage != Stage::None;
        self.transaction_since = is_open.then(|| self.transaction_since.unwrap_or(self.changed_at));
        if outcome.reply.is_none() {
            // The client may have abandoned its rows.
            self.handle_end(None, monitor, now);
        }
    }

    /// The request is over, perhaps with a failure of this code.
    pub fn handle_end(&mut self, failure: Option<u64>, monitor: &mut ActivityMonitor, now: Time) {
        let Some(Request { call, since, paused_ns, mut totals, .. }) = self.request.take() else { return };
        self.changed_at = now;
        let took = ns(since, now).saturating_sub(paused_ns);
        totals.calls = 1;
        totals.total_ns = took;
        totals.max_ns = took;
        totals.errors = failure.is_some().into();
        totals.conflicts = failure.is_some_and(|it| it & 0xff == code::BUSY).into();
        if let Some(text) = &self.text
            && (call != CallKind::Prepare || failure.is_some())
        {
            monitor.table.record(text, &totals, now);
        }
        let took = Duration::from_nanos(took);
        if monitor.slow_log.is_slow(took) {
            let waited = Duration::from_nanos(totals.lock_wait_ns).as_secs_f64();
            monitor.slow_log.log_statement(
                self.id,
                format_args!("took {:.1} s ({waited:.1} s waiting for the write lock)", took.as_secs_f64()),
                self.text.as_deref(),
                now,
            );
        }
    }

    /// The connection's database is closed.
    pub fn handle_closed(&mut self, monitor: &mut ActivityMonitor, now: Time) {
        self.handle_end(None, monitor, now);
        self.release_lock(0, monitor, now);
        *self = Self::new(self.id);
    }

    /// Records that this connection's write lock has caused a writer to time out. That writer began to wait
    /// at `since`.
    pub fn handle_refused_writer(&mut self, since: Time) {
        self.note_lock().refused_since.get_or_insert(since);
    }

    /// Records that the connection holds or held the write lock. A hold that was not known yet is dated to
    /// when the statement last started or resumed.
    fn note_lock(&mut self) -> &mut LockHold {
        let is_statement = self.request.as_ref().is_some_and(|request| request.call == CallKind::Statement);
        let hold = self.hold.get_or_insert_with(|| LockHold {
            since: self.changed_at,
            text: self.text.clone(),
            has_statement: is_statement,
            refused_since: None,
            is_logged: false,
        });
        if is_statement && !hold.has_statement {
            hold.text = self.text.clone();
            hold.has_statement = true;
        }
        hold
    }

    fn release_lock(&mut self, pages_written: u64, monitor: &mut ActivityMonitor, now: Time) {
        let Some(LockHold { since, text, .. }) = self.hold.take() else { return };
        if let Some(text) = &text {
            let totals = Totals { lock_held_ns: ns(since, now), pages_written, ..Totals::default() };
            monitor.table.record(text, &totals, now);
        }
        if monitor.slow_log.is_slow(now.since(since)) {
            let held = now.since(since).as_secs_f64();
            monitor.slow_log.log_holder(
                self.id,
                format_args!("released the write lock after {held:.1} s"),
                text.as_deref(),
                now,
            );
        }
    }

    /// Logs, once, a statement or a hold of the lock that has become slow and may never end.
    pub fn check(&mut self, is_running: bool, holds_lock: bool, log: &mut SlowLog, now: Time) {
        let id = self.id;
        if is_running
            && let Some(request) = &mut self.request
            && !request.is_logged
        {
            let idle = request.paused_ns + request.totals.lock_wait_ns;
            let age = Duration::from_nanos(ns(request.since, now).saturating_sub(idle));
            request.is_logged = log.is_slow(age);
            if request.is_logged {
                log.log_statement(
                    id,
                    format_args!("has run for {:.1} s", age.as_secs_f64()),
                    self.text.as_deref(),
                    now,
                );
            } else {
                log.check_later(age, now);
            }
        }
        if !holds_lock {
            return;
        }
        let hold = self.note_lock();
        if !hold.is_logged {
            let age = now.since(hold.since);
            hold.is_logged = log.is_slow(age);
            if hold.is_logged {
                log.log_holder(
                    id,
                    format_args!("has held the write lock for {:.1} s", age.as_secs_f64()),
                    hold.text.as_deref(),
                    now,
                );
            } else {
                log.check_later(age, now);
            }
        }
    }

    /// When the current request began.
    pub fn request_since(&self) -> Option<Time> {
        self.request.as_ref().map(|request| request.since)
    }

    /// The connection's times, without any text. `waiter` is the time when the oldest waiting writer of its
    /// database began to wait.
    pub fn times(&self, state: State, holds_lock: bool, waiter: Option<Time>, now: Time) -> ActiveConnection {
        let held = holds_lock.then(|| self.hold.as_ref().map_or(self.changed_at, |hold| hold.since));
        let blocked = Time::earliest([waiter, self.hold.as_ref().and_then(|hold| hold.refused_since)]);
        let since = self.request_since().unwrap_or(if state == State::Idle { self.changed_at } else { now });
        ActiveConnection {
            id: self.id,
            state,
            age_ns: ns(since, now),
            transaction_ns: self.transaction_since.map(|since| ns(since, now)),
            lock_ns: held.map(|since| ns(since, now)),
            blocking_ns: held.zip(blocked).map(|(held, blocked)| ns(held.max(blocked), now)),
            database: Vec::new(),
            sql: String::new(),
            lock_sql: String::new(),
            process: String::new(),
        }
    }

    /// Adds the statements to the result of [`Self::times`].
    pub fn add_texts(&self, entry: &mut ActiveConnection) {
        let sql = |text: Option<&StatementText>| text.map(StatementText::sql).unwrap_or_default().to_owned();
        if !matches!(entry.state, State::Queued | State::Watching) {
            entry.sql = sql(self.text.as_deref());
        }
        if entry.lock_ns.is_some() {
            let first = self.hold.as_ref().filter(|hold| hold.has_statement);
            entry.lock_sql = sql(first.map_or(&self.text, |hold| &hold.text).as_deref());
        }
    }
}
