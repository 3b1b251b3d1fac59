//! Forecasts: which transactions wait for the write lock before their first read.
//!
//! If another writer changes what a transaction has read, the transaction's first write is refused with
//! `SQLITE_BUSY_SNAPSHOT` (517). On a hot row that happens to nearly all transactions, and to their retries
//! too. With the write lock *reserved* a transaction cannot be overtaken, but it takes a whole round of
//! replication, and other writers wait while its client is idle. So a reservation needs recent evidence.
//!
//! Transactions are identified by their first statement and its parameters. The evidence is one of:
//! - a refusal, which gives one reservation to the retry, and makes the statement *hot*;
//! - a transaction with a reservation that would have been refused without it, which keeps the statement hot.
//!
//! A reservation that ends without a change was a wrong forecast. It suspends all reservations for that
//! statement, for much longer than it has lasted.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ConnectionId;
use super::class::Fingerprint;
use super::jobs::Observation;
use crate::base::limits::CONTENDED_STATEMENTS_MAX;
use crate::base::{Time, VersionSeq};

/// How long evidence of a conflict justifies reservations.
const EVIDENCE_LASTS: Duration = Duration::from_secs(2);

/// The first and the longest suspension. Each is four times the one before, unless that ended longer ago than `BACKOFF_RESET`.
const SUSPENSIONS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));
const BACKOFF_RESET: Duration = Duration::from_secs(10);

/// A suspension lasts at least this many times as long as the transaction that caused it.
const COST_FACTOR: u32 = 20;

/// Maximum number of a transaction's reads that are compared with those of the next transaction.
const OBSERVATIONS_MAX: usize = 16;

/// How a transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A write has failed with `SQLITE_BUSY_SNAPSHOT`, since data that the transaction read has changed.
    Refused,
    /// The transaction has changed pages, and created this version.
    Changed(VersionSeq),
    Unchanged,
}

/// A period during which a statement gets no reservations.
#[derive(Clone, Copy, Debug, Default)]
struct Suspension {
    until: Time,
    length: Duration,
}

impl Suspension {
    /// Reservations that were made before a suspension began do not extend it.
    fn begin(&mut self, at_least: Duration, now: Time) {
        if now >= self.until {
            let before = if now.since(self.until) < BACKOFF_RESET { self.length } else { Duration::ZERO };
            self.length = (before * 4).max(at_least).clamp(SUSPENSIONS.0, SUSPENSIONS.1);
            self.until = now.after(self.length);
        }
    }
}

/// The conflict history of the transactions that begin with one statement.
#[derive(Debug, Default)]
struct Contended {
    /// When the evidence expires.
    until: Time,
    /// The number of refused transactions that have not been retried yet.
    retries: u32,
    is_hot: bool,
    /// The version that the last transaction with a reservation made, and what that transaction had read.
    last: Option<(VersionSeq, Vec<Observation>)>,
    suspension: Suspension,
}

impl Contended {
    fn reserves(&self, is_retry: bool, now: Time) -> bool {
        (is_retry || self.is_hot) && now < self.until && now >= self.suspension.until
    }

    /// A transaction with a reservation has made version `seq`. Without the reservation it would have been refused if
    /// its predecessor was not committed when it arrived, and one of its reads shows a change since the predecessor's.
    fn handle_change(&mut self, seq: VersionSeq, open: Open, now: Time) {
        if let Some((predecessor, earlier)) = &self.last {
            let has_changed = |read: &Observation| {
                earlier.iter().any(|old| old.statement == read.statement && old.rows != read.rows)
            };
            self.is_hot = *predecessor > open.committed && open.reads.iter().any(has_changed);
        }
        if self.is_hot {
            self.until = now.after(EVIDENCE_LASTS);
        }
        self.last = Some((seq, open.reads));
    }
}

/// A transaction that began with a read.
#[derive(Debug)]
struct Open {
    /// The transaction's first statement. For a retry, the first statement of the original attempt.
    first: Fingerprint,
    began: Time,
    /// The committed version at that time.
    committed: VersionSeq,
    is_retry: bool,
    /// It has asked for a reservation, and the evidence was not withdrawn while it waited.
    reserves: bool,
    reads: Vec<Observation>,
}

/// The conflicts among one database's transactions.
#[derive(Debug, Default)]
pub struct Forecasts {
    contended: BTreeMap<u64, Contended>,
    open: BTreeMap<ConnectionId, Open>,
    /// Connections whose last transaction was refused, with its first statement.
    refused: BTreeMap<ConnectionId, Fingerprint>,
}

impl Forecasts {
    /// The transaction of `conn` has read nothing yet, and runs this statement while version `committed` is the
    /// committed one. Returns whether it should wait for a reservation.
    pub fn handle_first_read(
        &mut self,
        conn: ConnectionId,
        first: Fingerprint,
        committed: VersionSeq,
        now: Time,
    ) -> bool {
        // The parameters of a retry may differ, for example by the time.
        let first = self.refused.get(&conn).copied().filter(|it| it.has_shape_of(first)).unwrap_or(first);
        let mut is_retry = false;
        let mut reserves = false;
        if let Some(contended) = self.contended.get_mut(&first.exact()) {
            is_retry = contended.retries > 0;
            contended.retries -= u32::from(is_retry);
            reserves = contended.reserves(is_retry, now);
        }
        self.open.insert(conn, Open { first, began: now, committed, is_retry, reserves, reads: Vec::new() });
        reserves
    }

    /// The write lock is free for the waiting transaction of `conn`. Returns whether the evidence still holds.
    pub fn handle_turn(&mut self, conn: ConnectionId, now: Time) -> bool {
        let Some(open) = self.open.get_mut(&conn) else { return false };
        open.reserves =
            self.contended.get(&open.first.exact()).is_some_and(|it| it.reserves(open.is_retry, now));
        open.reserves
    }

    /// Records a read that the transaction of `conn` has made under a reservation.
    pub fn handle_read(&mut self, conn: ConnectionId, read: Observation) {
        if let Some(open) = self.open.get_mut(&conn).filter(|open| open.reads.len() < OBSERVATIONS_MAX) {
            open.reads.push(read);
        }
    }

    /// The transaction of `conn` has kept others waiting until it lost its reservation.
    pub fn handle_lapsed(&mut self, conn: ConnectionId, now: Time) {
        if let Some(open) = self.open.get(&conn)
            && let Some(contended) = self.contended.get_mut(&open.first.exact())
        {
            // Start with a short suspension: a single hiccup of a busy client also makes a reservation lapse.
            contended.suspension.begin(Duration::ZERO, now);
        }
    }

    /// The transaction of `conn` has ended, or can only read from now on.
    pub fn handle_end(&mut self, conn: ConnectionId, ending: Ending, now: Time) {
        let Some(open) = self.open.remove(&conn) else { return };
        self.refused.remove(&conn);
        let contended = if open.reserves { self.contended.get_mut(&open.first.exact()) } else { None };
        match (ending, contended) {
            (Ending::Refused, _) => self.note_refusal(conn, open.first, now),
            (Ending::Changed(seq), Some(contended)) => contended.handle_change(seq, open, now),
            (Ending::Unchanged, Some(contended)) => {
                contended.is_hot = false;
                contended.suspension.begin(now.since(open.began).saturating_mul(COST_FACTOR), now);
            }
            (Ending::Changed(_) | Ending::Unchanged, None) => {}
        }
    }

    /// The connection is closed. A reader whose deadline passes while it waits often leaves this way.
    pub fn handle_gone(&mut self, conn: ConnectionId, now: Time) {
        self.handle_end(conn, Ending::Unchanged, now);
        self.refused.remove(&conn);
    }

    fn note_refusal(&mut self, conn: ConnectionId, first: Fingerprint, now: Time) {
        if self.contended.len() >= CONTENDED_STATEMENTS_MAX && !self.contended.contains_key(&first.exact()) {
            let oldest = self.contended.iter().min_by_key(|(_, it)| it.until).map(|(key, _)| *key);
            if let Some(key) = oldest {
                self.contended.remove(&key);
            }
        }
        let contended = self.contended.entry(first.exact()).or_default();
        if now >= contended.until {
            contended.retries = 0;
            contended.last = None;
        }
        contended.retries = contended.retries.saturating_add(1);
        contended.is_hot = true;
        contended.until = now.after(EVIDENCE_LASTS);
        self.refused.insert(conn, first);
    }
}

#[cfg(test)]
mod tests;
