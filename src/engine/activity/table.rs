//! Statistics by database and normal form, for a limited number of statements.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::normal_form::{normalize, push_escaped};
use crate::base::Time;
use crate::codec::client::activity::{StatementTotals, Totals};
use crate::engine::DatabaseId;
use crate::engine::class::{Fingerprint, hash};

/// Limit for the statements with statistics.
pub(super) const STATEMENTS_MAX: usize = 1000;

/// Size of the cache that avoids normalizing a repeated text again.
const RECENT_SLOTS: usize = 2048;

/// A normalized statement and its database. Connections keep their reference when the table evicts it.
#[derive(Debug)]
pub struct StatementText {
    key: u64,
    database: Box<[u8]>,
    sql: Box<str>,
}

impl StatementText {
    pub fn sql(&self) -> &str {
        &self.sql
    }
}

impl fmt::Display for StatementText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut database = String::new();
        push_escaped(&mut database, &self.database);
        write!(f, "database {database}: {}", self.sql)
    }
}

#[derive(Debug)]
struct Row {
    text: Arc<StatementText>,
    totals: Totals,
    used_at: Time,
}

/// A bounded table of statement statistics. By default it records nothing.
#[derive(Debug, Default)]
pub struct StatementTable {
    is_on: bool,
    rows: BTreeMap<u64, Row>,
    /// A direct-mapped cache from the hash of a client's text to the key of its row. Empty before the first statement.
    recent: Vec<(u64, u64)>,
    buffer: String,
    dropped: u64,
}

impl StatementTable {
    pub(super) fn new(is_on: bool) -> Self {
        Self { is_on, ..Self::default() }
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// The number of evicted statements.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The normal form of a text with this fingerprint, or of its first statement alone if `only_first` is
    /// set.
    pub fn text_of<'a>(
        &mut self,
        (db, name): (DatabaseId, impl FnOnce() -> &'a [u8]),
        (sql, fingerprint): (&[u8], Fingerprint),
        only_first: bool,
    ) -> Option<Arc<StatementText>> {
        if !self.is_on {
            return None;
        }
        self.recent.resize(RECENT_SLOTS, (0, 0));
        let exact = fingerprint.exact() ^ (db.0 << 1) ^ u64::from(only_first);
        let slot = usize::try_from(exact % RECENT_SLOTS as u64).ok()?;
        let known = self.recent.get(slot).filter(|(known, _)| *known == exact);
        if let Some(row) = known.and_then(|(_, key)| self.rows.get(key)) {
            return Some(Arc::clone(&row.text));
        }
        normalize(sql, only_first, &mut self.buffer);
        let text = self.label(name(), &self.buffer)?;
        *self.recent.get_mut(slot)? = (exact, text.key);
        Some(text)
    }

    /// Like [`Self::text_of`], for a fixed label that is not normalized.
    pub fn label(&self, database: &[u8], sql: &str) -> Option<Arc<StatementText>> {
        if !self.is_on {
            return None;
        }
        let key = hash((database, sql));
        Some(match self.rows.get(&key) {
            Some(row) => Arc::clone(&row.text),
            None => Arc::new(StatementText { key, database: database.into(), sql: sql.into() }),
        })
    }

    /// The text to show for a statement that SQLite has rejected. This is a placeholder unless the statement
    /// has run before, since any word of invalid SQL may be a value.
    pub(super) fn rejected(&self, text: Arc<StatementText>) -> Option<Arc<StatementText>> {
        if self.rows.contains_key(&text.key) {
            Some(text)
        } else {
            self.label(&text.database, "(invalid SQL)")
        }
    }

    pub(super) fn record(&mut self, text: &Arc<StatementText>, totals: &Totals, now: Time) {
        if let Some(row) = self.rows.get_mut(&text.key) {
            row.used_at = now;
            return row.totals.merge(totals);
        }
        if self.rows.len() >= STATEMENTS_MAX {
            self.evict();
        }
        self.rows.insert(text.key, Row { text: Arc::clone(text), totals: *totals, used_at: now });
    }

    /// Keeps the costlier half, and the more recent half of the others: a new statement needs time to become costly.
    fn evict(&mut self) {
        let cost = |row: &Row| row.totals.total_ns.max(row.totals.lock_held_ns);
        let mut rows: Vec<_> = self.rows.iter().map(|(key, row)| (cost(row), row.used_at, *key)).collect();
        let (cheap, ..) = rows.select_nth_unstable(STATEMENTS_MAX / 2);
        let (.., old) = cheap.select_nth_unstable_by_key(STATEMENTS_MAX / 4 - 1, |(_, at, _)| Reverse(*at));
        for (.., key) in old {
            self.rows.remove(key);
            self.dropped += 1;
        }
    }

    /// All statistics, in no order.
    pub fn list(&self) -> Vec<StatementTotals> {
        let copy = |Row { text, totals, .. }: &Row| StatementTotals {
            database: text.database.to_vec(),
            sql: text.sql().to_owned(),
            totals: *totals,
        };
        self.rows.values().map(copy).collect()
    }

    /// An upper bound of the memory, with b-tree nodes that are a third full.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let fixed = 3 * size_of::<(u64, Row)>() + 2 * size_of::<StatementText>();
        let rows: usize =
            self.rows.values().map(|row| fixed + row.text.sql.len() + row.text.database.len()).sum();
        rows + self.recent.capacity() * size_of::<(u64, u64)>() + self.buffer.capacity()
    }
}
