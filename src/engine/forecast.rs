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
//! One transaction that only reads ends the last rule until more have written, so readers are rarely held up.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::ConnectionId;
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

#[derive(Clone, Copy, Debug, Default)]
struct Kind {
    run: Run,
    has_written: bool,
    was_refused: bool,
}

impl Kind {
    fn only_reads(self) -> bool {
        !self.has_written && self.run.readers() >= READERS
    }
}

#[derive(Debug, Default)]
struct Connection {
    /// The first statement of its open transaction, until that writes or ends.
    open: Option<Fingerprint>,
    /// The open transaction is taken for a retry.
    retries: bool,
    /// The kind of its last transaction, and the run of that kind.
    last: (u64, Run),
    refused: bool,
}

/// The history of one database's transactions that began with a read.
#[derive(Debug, Default)]
pub struct Forecasts {
    kinds: BTreeMap<u64, Kind>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// First statements of refused transactions whose retry has not come.
    refused: VecDeque<Fingerprint>,
}

impl Forecasts {
    /// The transaction of `conn` has read nothing yet, and runs this statement.
    pub fn handle_first_read(&mut self, conn: ConnectionId, first: Fingerprint) {
        let only_reads = self.kinds.get(&first.kind).is_some_and(|kind| kind.only_reads());
        let connection = self.connections.entry(conn).or_default();
        // An earlier statement of this transaction, such as SAVEPOINT, may have read nothing.
        connection.retries &= connection.open.is_some();
        connection.open = Some(first);
        let is_reader = connection.last.0 == first.kind && connection.last.1.readers() >= OWN_READERS;
        let awaited = self.refused.iter().position(|it| *it == first).filter(|_| !is_reader);
        connection.retries |= awaited.and_then(|at| self.refused.remove(at)).is_some();
        connection.retries |= std::mem::take(&mut connection.refused) && !only_reads;
    }

    /// What is expected now of the transaction that was passed to [`Self::handle_first_read`].
    #[must_use]
    pub fn forecast(&self, conn: ConnectionId) -> Forecast {
        let Some(Connection { open: Some(first), retries, last, .. }) = self.connections.get(&conn) else {
            return Forecast::Unknown;
        };
        let kind = self.kinds.get(&first.kind).copied().unwrap_or_default();
        let own = if last.0 == first.kind { last.1 } else { Run::default() };
        if *retries {
            Forecast::Writes
        } else if kind.only_reads() || own.readers() >= OWN_READERS {
            Forecast::OnlyReads
        } else if kind.was_refused && (kind.run.writers() >= WRITERS || own.writers() >= OWN_WRITERS) {
            Forecast::Writes
        } else {
            Forecast::Unknown
        }
    }

    /// The transaction of `conn` has taken the write lock.
    pub fn handle_write(&mut self, conn: ConnectionId) {
        self.record(conn, true);
    }

    /// The transaction of `conn` was refused the write lock.
    pub fn handle_refused(&mut self, conn: ConnectionId) {
        let Some(first) = self.record(conn, true) else { return };
        self.kinds.entry(first.kind).or_default().was_refused = true;
        self.connections.entry(conn).or_default().refused = true;
        if self.refused.len() == FORECAST_RETRIES_MAX {
            self.refused.pop_front();
        }
        self.refused.push_back(first);
    }

    /// The transaction of `conn` has ended.
    pub fn handle_end(&mut self, conn: ConnectionId) {
        self.record(conn, false);
    }

    /// The connection is closed.
    pub fn handle_gone(&mut self, conn: ConnectionId) {
        self.connections.remove(&conn);
    }

    /// Counts the open transaction, once. Returns its first statement.
    fn record(&mut self, conn: ConnectionId, wrote: bool) -> Option<Fingerprint> {
        let connection = self.connections.get_mut(&conn)?;
        let first = connection.open.take()?;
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
        Some(first)
    }
}

#[cfg(test)]
mod tests;
