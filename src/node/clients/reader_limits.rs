//! Limits for readers that keep old pages.
//!
//! A transaction reads its pinned version for as long as it stays open. Pages that other clients replaced
//! meanwhile stay in memory for it, or in the page file. Above a limit, old readers are interrupted, the oldest
//! first.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{Time, VersionSeq};
use crate::engine::{ConnectionId, DatabaseId, Databases};
pub use crate::node::config::ReaderLimits;

/// Number of checks within the allowed age of a pin.
const CHECKS: u32 = 12;

/// Ages of all pinned versions.
#[derive(Debug, Default)]
pub(super) struct Readers {
    limits: ReaderLimits,
    /// By connection, database and version: the number of the pin, and when it was first seen.
    since: BTreeMap<(ConnectionId, DatabaseId, VersionSeq), (u64, Time)>,
    /// Time of the next check; `None` while no version is pinned, and no statement can pin one.
    next: Option<Time>,
}

/// The pins above the allowed age at one check, by connection, database and version.
pub(super) struct OldReaders {
    pins: BTreeSet<(ConnectionId, DatabaseId, VersionSeq)>,
    bytes_max: u64,
}

impl Readers {
    pub fn new(limits: ReaderLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub fn limits(&self) -> ReaderLimits {
        self.limits
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    /// A statement begins, which may pin a version.
    pub fn handle_statement(&mut self, now: Time) {
        if self.next.is_none() {
            self.next = Some(now.after(self.limits.age / CHECKS));
        }
    }

    /// Checks the age of all pins. `may_pin`: a request that has begun may still pin a version.
    pub fn find_old(&mut self, databases: &Databases, may_pin: bool, now: Time) -> OldReaders {
        let mut since = BTreeMap::new();
        for (db, state) in databases.iter() {
            for (who, seq, pin) in state.database.pins() {
                let key = (ConnectionId(who.0), db, seq);
                let known = self.since.get(&key).filter(|(known, _)| *known == pin);
                since.insert(key, (pin, known.map_or(now, |(_, first_seen)| *first_seen)));
            }
        }
        self.next = (may_pin || !since.is_empty()).then(|| now.after(self.limits.age / CHECKS));
        self.since = since;
        let old = self.since.iter().filter(|(_, (_, first_seen))| first_seen.after(self.limits.age) <= now);
        OldReaders { pins: old.map(|(key, _)| *key).collect(), bytes_max: self.limits.bytes }
    }
}

impl OldReaders {
    pub fn databases(&self) -> BTreeSet<DatabaseId> {
        self.pins.iter().map(|(_, db, _)| *db).collect()
    }

    /// The readers of this database to stop, each with its version and the bytes that it keeps. Readers may keep
    /// `file_bytes` of the page file.
    pub fn beyond_limits(
        &self,
        db: DatabaseId,
        file_bytes: u64,
        is_idle: impl Fn(ConnectionId) -> bool,
        databases: &Databases,
    ) -> Vec<(ConnectionId, VersionSeq, u64)> {
        let Some(state) = databases.get(db) else { return Vec::new() };
        let limit = self.bytes_max.max(state.committed_bytes() / 4);
        let is_old = |conn, seq| self.pins.contains(&(conn, db, seq));
        let in_memory = if databases.page_store().is_some() {
            // Each pin keeps the pages that had not been spilled when it was taken. Count only old pins, and
            // idle ones apart from active ones: otherwise a few young or idle pins would abort every backup.
            let beyond = |idle| {
                state.database.pins_beyond(limit, &|who, seq| {
                    is_old(ConnectionId(who.0), seq) && is_idle(ConnectionId(who.0)) == idle
                })
            };
            [true, false].map(beyond).concat()
        } else {
            state.database.pins_beyond(limit, &|_, _| true)
        };
        let found = in_memory.into_iter().chain(state.database.pins_beyond_in_file(file_bytes));
        let found: BTreeMap<_, _> =
            found.map(|(who, seq, held)| ((ConnectionId(who.0), seq), held)).collect();
        let old = found.into_iter().filter(|((conn, seq), _)| is_old(*conn, *seq));
        old.map(|((conn, seq), held)| (conn, seq, held)).collect()
    }
}
