//! Forecasts: whether a transaction that begins with a read will write, judged by earlier ones.
//!
//! Such a transaction is refused with code 517 if another one writes between its first read and its first write.
//! Under load nearly all are, and their retries too. One that is expected to write waits for the write lock before
//! it reads, and cannot be overtaken.
//!
//! Only the first statement is known by then. Transactions of one *kind* begin with the same text, apart from
//! literals. A write is expected of:
//! - the next transaction on a connection that was just refused;
//! - the next one with a refused one's text and parameters, since pools retry on any connection;
//! - a kind that has been refused before and has always written lately, on all connections or on this one.
//!
//! Readers come first where they cannot be told from writers. A wrong guess of the last sort suspends that rule for
//! the kind. A guess that has held somebody up for long suspends all rules. Suspensions grow while that goes on.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::ConnectionId;
use crate::base::Time;
use crate::base::limits::{FORECAST_KINDS_MAX, FORECAST_RETRIES_MAX};
use crate::codec::client::OwnedParams;

/// Bytes of a text, and of parameters, that tell statements apart.
const HASHED_BYTES: usize = 4096;

/// Writers in a row after which a write is expected: on all connections, and on one.
const WRITERS: u32 = 8;
const OWN_WRITERS: u32 = 3;

/// Readers in a row after which none is: of a kind that has never written, and on one connection.
const READERS: u32 = 4;
const OWN_READERS: u32 = 32;

/// How long the retry of a refused transaction is expected.
const RETRY_WITHIN: Duration = Duration::from_secs(2);

/// The first and the longest suspension. Each is four times the one before, unless that ended longer ago than `CALM`.
const SUSPENSIONS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));
const CALM: Duration = Duration::from_secs(10);

/// A wrong guess suspends its rule for at least so many times the time that its transaction took.
const COST_FACTOR: u32 = 20;

/// Identifies a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// The text without literals.
    kind: u64,
    /// The whole text, with the parameters once they are known.
    exact: u64,
}

impl Fingerprint {
    #[must_use]
    pub fn of_text(sql: &[u8]) -> Self {
        let sql = sql.get(..HASHED_BYTES).unwrap_or(sql);
        let mut kind = DefaultHasher::new();
        // Every second part is a string literal.
        for code in sql.split(|byte| *byte == b'\'').step_by(2) {
            let words = code.split_inclusive(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
            words
                .filter(|word| !word.first().is_some_and(u8::is_ascii_digit))
                .for_each(|word| kind.write(word));
        }
        Self { kind: kind.finish(), exact: hash(sql) }
    }

    #[must_use]
    pub fn with_params(self, params: &OwnedParams) -> Self {
        let bytes = params.encoded();
        Self { exact: hash((self.exact, bytes.get(..HASHED_BYTES).unwrap_or(bytes))), ..self }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// What is expected of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forecast {
    Unknown,
    OnlyReads,
    Writes,
}

/// The latest transactions that did the same.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    wrote: bool,
    count: u32,
}

impl Run {
    fn extend(&mut self, wrote: bool) {
        *self = Self { wrote, count: if self.wrote == wrote { self.count.saturating_add(1) } else { 1 } };
    }

    fn writers(self) -> u32 {
        if self.wrote { self.count } else { 0 }
    }

    fn readers(self) -> u32 {
        if self.wrote { 0 } else { self.count }
    }
}

/// The time for which a rule does not apply.
#[derive(Clone, Copy, Debug, Default)]
struct Suspension {
    until: Time,
    length: Duration,
}

impl Suspension {
    fn is_over(self, now: Time) -> bool {
        now >= self.until
    }

    /// Guesses that were made before a suspension began do not extend it.
    fn begin(&mut self, at_least: Duration, now: Time) {
        if self.is_over(now) {
            let before = if now.since(self.until) < CALM { self.length } else { Duration::ZERO };
            self.length = (before * 4).max(at_least).clamp(SUSPENSIONS.0, SUSPENSIONS.1);
            self.until = now.after(self.length);
        }
    }
}

/// Why a write is expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Retry,
    /// By the kind's run on this connection.
    OwnRun,
    /// By its run on all connections.
    Run,
}

#[derive(Clone, Copy, Debug, Default)]
struct Kind {
    run: Run,
    has_written: bool,
    was_refused: bool,
    no_guess: Suspension,
    no_own_run: Suspension,
    no_run: Suspension,
}

impl Kind {
    fn only_reads(&self) -> bool {
        !self.has_written && self.run.readers() >= READERS
    }

    /// The rule by which a transaction of this kind is expected to write. `own` is its connection's run.
    fn rule(&self, retries: bool, own: Run, now: Time) -> Option<Rule> {
        match () {
            () if !self.no_guess.is_over(now) => None,
            () if retries => Some(Rule::Retry),
            () if !self.was_refused || own.readers() >= OWN_READERS => None,
            () if own.writers() >= OWN_WRITERS && self.no_own_run.is_over(now) => Some(Rule::OwnRun),
            () if self.run.writers() >= WRITERS && self.no_run.is_over(now) => Some(Rule::Run),
            () => None,
        }
    }
}

/// A transaction that has not shown yet whether it writes.
#[derive(Clone, Copy, Debug)]
struct Open {
    first: Fingerprint,
    began: Time,
    rule: Option<Rule>,
    /// It has waited for a reservation in vain.
    gave_up: bool,
}

#[derive(Debug, Default)]
struct Connection {
    open: Option<Open>,
    /// The kind of its last transaction, and the run of that kind.
    last: (u64, Run),
    /// When that transaction was refused.
    refused: Option<Time>,
}

impl Connection {
    fn run_of(&self, kind: u64) -> Run {
        if self.last.0 == kind { self.last.1 } else { Run::default() }
    }
}

/// The history of one database's transactions that began with a read.
#[derive(Debug, Default)]
pub struct Forecasts {
    kinds: BTreeMap<u64, Kind>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// First statements of refused transactions whose retry has not come, and when they were refused.
    refused: VecDeque<(Fingerprint, Time)>,
}

impl Forecasts {
    /// The transaction of `conn` has read nothing yet, and runs this statement.
    pub fn handle_first_read(&mut self, conn: ConnectionId, first: Fingerprint, now: Time) -> Forecast {
        let is_recent = |at: Time| now.since(at) < RETRY_WITHIN;
        while self.refused.front().is_some_and(|(_, at)| !is_recent(*at)) {
            self.refused.pop_front();
        }
        let kind = self.kinds.get(&first.kind).copied().unwrap_or_default();
        let connection = self.connections.entry(conn).or_default();
        let own = connection.run_of(first.kind);
        let is_reader = kind.only_reads() || own.readers() >= OWN_READERS;
        let awaited = self.refused.iter().position(|(it, _)| *it == first).filter(|_| !is_reader);
        let retries = awaited.and_then(|at| self.refused.remove(at)).is_some()
            | (connection.refused.take().is_some_and(is_recent) && !is_reader)
            // An earlier statement of this transaction, such as SAVEPOINT, may have read nothing.
            | connection.open.is_some_and(|open| open.rule == Some(Rule::Retry) && !open.gave_up);
        let rule = kind.rule(retries, own, now);
        connection.open = Some(Open { first, began: now, rule, gave_up: false });
        match rule {
            Some(_) => Forecast::Writes,
            None if is_reader => Forecast::OnlyReads,
            None => Forecast::Unknown,
        }
    }

    /// Whether a write is still expected of the transaction of `conn`, which has waited.
    #[must_use]
    pub fn expects_write(&self, conn: ConnectionId, now: Time) -> bool {
        let Some(connection @ Connection { open: Some(open), .. }) = self.connections.get(&conn) else {
            return false;
        };
        let kind = self.kinds.get(&open.first.kind).copied().unwrap_or_default();
        kind.rule(open.rule == Some(Rule::Retry), connection.run_of(open.first.kind), now).is_some()
    }

    /// The transaction of `conn` reads without the reservation that it has waited for.
    pub fn handle_gave_up(&mut self, conn: ConnectionId) {
        if let Some(open) = self.connections.get_mut(&conn).and_then(|it| it.open.as_mut()) {
            open.gave_up = true;
        }
    }

    /// The transaction of `conn` has kept others waiting until it lost its reservation.
    pub fn handle_lapsed(&mut self, conn: ConnectionId, now: Time) {
        let open = self.connections.get(&conn).and_then(|it| it.open);
        if let Some(kind) = open.and_then(|open| self.kinds.get_mut(&open.first.kind)) {
            // Briefly at first: one pause of a busy client has the same effect.
            kind.no_guess.begin(Duration::ZERO, now);
        }
    }

    /// The transaction of `conn` has taken the write lock.
    pub fn handle_write(&mut self, conn: ConnectionId) {
        self.record(conn, true);
    }

    /// The transaction of `conn` was refused the write lock.
    pub fn handle_refused(&mut self, conn: ConnectionId, now: Time) {
        let Some((open, kind)) = self.record(conn, true) else { return };
        kind.was_refused = true;
        self.connections.entry(conn).or_default().refused = Some(now);
        if self.refused.len() == FORECAST_RETRIES_MAX {
            self.refused.pop_front();
        }
        self.refused.push_back((open.first, now));
    }

    /// The transaction of `conn` has ended.
    pub fn handle_end(&mut self, conn: ConnectionId, now: Time) {
        let Some((open, kind)) = self.record(conn, false) else { return };
        let cost = now.since(open.began).saturating_mul(COST_FACTOR);
        match open.rule {
            _ if open.gave_up => kind.no_guess.begin(cost, now),
            Some(Rule::OwnRun) => {
                // The connection is one of a pool, so the run on all of them says even less.
                kind.no_own_run.begin(cost, now);
                kind.no_run.begin(cost, now);
            }
            Some(Rule::Run) => kind.no_run.begin(cost, now),
            Some(Rule::Retry) | None => {}
        }
    }

    /// The connection is closed. A reader whose deadline passes while it waits often leaves this way.
    pub fn handle_gone(&mut self, conn: ConnectionId, now: Time) {
        self.handle_end(conn, now);
        self.connections.remove(&conn);
    }

    /// Counts the open transaction, once. Returns it, and its kind.
    fn record(&mut self, conn: ConnectionId, wrote: bool) -> Option<(Open, &mut Kind)> {
        let connection = self.connections.get_mut(&conn)?;
        let open @ Open { first, .. } = connection.open.take()?;
        if connection.last.0 != first.kind {
            connection.last = (first.kind, Run::default());
        }
        connection.last.1.extend(wrote);
        if self.kinds.len() >= FORECAST_KINDS_MAX && !self.kinds.contains_key(&first.kind) {
            // Kinds that were refused are dearer to learn again, unless there are few others.
            let refused = self.kinds.values().filter(|kind| kind.was_refused).count();
            self.kinds.retain(|_, kind| kind.was_refused && refused <= FORECAST_KINDS_MAX / 2);
        }
        let kind = self.kinds.entry(first.kind).or_default();
        kind.run.extend(wrote);
        kind.has_written |= wrote;
        Some((open, kind))
    }
}

#[cfg(test)]
mod tests;
