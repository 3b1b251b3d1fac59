//! Limits for readers that keep old pages.
//!
//! A transaction reads its pinned version for as long as it stays open. Pages that other clients replaced
//! meanwhile stay in memory for it, or in the page file. Above a limit, old readers are interrupted, the oldest
//! first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::dump::Dump;
use super::{Client, SqlState};
use crate::base::{Time, limits};
use crate::codec::client::{Failure, failure};
use crate::engine::jobs::Outcome;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::core::Core;
use crate::node::effect::Effect;
use crate::session::Reply;

/// Number of checks within the allowed age of a pin.
const LOOKS: u32 = 12;

/// Limits for the age and the memory of readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderLimits {
    /// Younger readers are not interrupted.
    pub age: Duration,
    /// Limit for replaced pages per database, in bytes; a quarter of the database, where that is more.
    pub bytes: u64,
}

impl Default for ReaderLimits {
    fn default() -> Self {
        Self { age: limits::READER_AGE_MAX, bytes: limits::READER_BYTES_MAX }
    }
}

/// Ages of all pinned versions.
#[derive(Debug, Default)]
pub(in crate::node) struct Readers {
    limits: ReaderLimits,
    /// By connection, database and version: the number of the pin, and when it was first seen.
    since: BTreeMap<(ConnectionId, DatabaseId, u64), (u64, Time)>,
    /// Time of the next check; `None` while no version is pinned, and no statement can pin one.
    next: Option<Time>,
    stopped: u64,
}

impl Readers {
    pub(in crate::node) fn poll_timeout(&self) -> Option<Time> {
        self.next
    }

    /// A statement begins, which may pin a version.
    pub(in crate::node) fn handle_statement(&mut self, now: Time) {
        if self.next.is_none() {
            self.next = Some(now.after(self.limits.age / LOOKS));
        }
    }
}

/// Failure for the client of an interrupted statement.
fn statement_stopped() -> Failure {
    Failure::new(
        failure::INTERRUPTED.code,
        "interrupted: this statement kept too many replaced pages for too long",
    )
}

/// Failure for the client of a dump that was broken off.
fn dump_stopped() -> Failure {
    Failure::new(
        failure::INTERRUPTED.code,
        "interrupted: this dump kept too many replaced pages for too long",
    )
}

/// Failure for the client of an interrupted transaction.
fn transaction_stopped() -> Failure {
    Failure::new(
        failure::INTERRUPTED.code,
        "interrupted: this connection's transaction kept too many replaced pages for too long",
    )
}

impl Core {
    /// Sets the limits.
    pub fn set_reader_limits(&mut self, limits: ReaderLimits) {
        self.readers.limits = limits;
    }

    /// Number of readers that were interrupted since the start.
    #[must_use]
    pub fn readers_stopped(&self) -> u64 {
        self.readers.stopped
    }

    /// Checks all pins, if it is time.
    pub(in crate::node) fn check_readers(&mut self, now: Time) {
        if self.readers.next.is_none_or(|next| now < next) {
            return;
        }
        self.check_idle_programs(self.readers.limits, now);
        let mut since = BTreeMap::new();
        for (db, state) in self.databases.iter() {
            for (who, seq, pin) in state.database.pins() {
                let key = (ConnectionId(who.0), db, seq);
                let known = self.readers.since.get(&key).filter(|(known, _)| *known == pin);
                since.insert(key, (pin, known.map_or(now, |(_, first_seen)| *first_seen)));
            }
        }
        let ReaderLimits { age, bytes } = self.readers.limits;
        let may_pin = |client: &Client| matches!(client.sql, SqlState::Running | SqlState::AwaitsLock { .. });
        let goes_on = !since.is_empty() || self.clients.values().any(may_pin);
        self.readers.next = goes_on.then(|| now.after(age / LOOKS));
        let old =
            since.iter().filter(|(_, (_, first_seen))| first_seen.after(age) <= now).map(|(key, _)| *key);
        let old: BTreeSet<(ConnectionId, DatabaseId, u64)> = old.collect();
        self.readers.since = since;
        let dbs: BTreeSet<DatabaseId> = old.iter().map(|(_, db, _)| *db).collect();
        self.stop_idle_dumps(now);
        // One reader alone hardly keeps as much as all databases have, however long it reads.
        let file_bytes =
            if self.space.take_ends_readers() { 0 } else { bytes.max(self.databases.size().bytes) };
        for db in dbs {
            let Some(state) = self.databases.get(db) else { continue };
            let limit = bytes.max(state.committed_bytes() / 4);
            let in_memory = if self.databases.page_store().is_some() {
                // Each pin keeps what was not spilled at its time. So a few young or idle ones would end every backup.
                let beyond = |idle| {
                    state.database.pins_beyond(limit, &|who, seq| {
                        let conn = ConnectionId(who.0);
                        old.contains(&(conn, db, seq)) && self.is_idle_reader(conn) == idle
                    })
                };
                [true, false].map(beyond).concat()
            } else {
                state.database.pins_beyond(limit, &|_, _| true)
            };
            let in_file = state.database.pins_beyond_in_file(file_bytes);
            let found = in_memory.into_iter().chain(in_file).map(|(who, seq, held)| ((who, seq), held));
            for ((who, seq), held) in found.collect::<BTreeMap<_, _>>() {
                let conn = ConnectionId(who.0);
                if !old.contains(&(conn, db, seq)) {
                    continue;
                }
                if self.dump_of(conn).is_some_and(|dump| dump.reads(db, seq)) {
                    self.stop_dump(conn, held, now);
                } else {
                    self.stop_reader(conn, held, now);
                }
            }
        }
    }

    /// With a memory budget: the page file grows for a dump, and nobody reads this one.
    fn stop_idle_dumps(&mut self, now: Time) {
        let is_idle = |dump: &Dump| now.since(dump.moved_at) >= limits::DUMP_IDLE_MAX;
        let clients = self.databases.page_store().into_iter().flat_map(|_| &self.clients);
        let idle: Vec<_> = clients
            .filter(|(_, it)| it.dump.as_deref().is_some_and(is_idle))
            .map(|(conn, _)| *conn)
            .collect();
        for conn in idle {
            let text = format!("interrupted: nothing of this dump was read for {:?}", limits::DUMP_IDLE_MAX);
            self.readers.stopped += 1;
            log::warn!("client {}: {text}", conn.0);
            self.fail_dump(conn, &Failure::new(failure::INTERRUPTED.code, text), now);
        }
    }

    fn is_idle_reader(&self, conn: ConnectionId) -> bool {
        self.clients
            .get(&conn)
            .is_some_and(|client| matches!(client.sql, SqlState::Idle) && client.dump.is_none())
    }

    fn dump_of(&self, conn: ConnectionId) -> Option<&Dump> {
        self.clients.get(&conn)?.dump.as_deref()
    }

    fn stop_dump(&mut self, conn: ConnectionId, held: u64, now: Time) {
        self.readers.stopped += 1;
        log::warn!("client {}: its dump keeps {} MiB of replaced pages: aborted", conn.0, held >> 20);
        self.fail_dump(conn, &dump_stopped(), now);
    }

    fn stop_reader(&mut self, conn: ConnectionId, held: u64, now: Time) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if client.stopping {
            return;
        }
        match client.sql {
            SqlState::Running | SqlState::Cancelled { replies: true } => {
                self.effects.push_back(Effect::InterruptSql { conn });
            }
            // The client does not read the rows that it requested.
            SqlState::SendsRows => self.stop_rows(conn),
            SqlState::AwaitsLock { .. } => {
                if let Some(state) = client.database.and_then(|db| self.databases.get_mut(db)) {
                    state.queue.handle_withdrawn(conn, now);
                }
                self.stop_rows(conn);
            }
            SqlState::Idle if client.queued.is_none() => self.roll_back(conn, transaction_stopped()),
            // The state changes soon by itself.
            _ => return,
        }
        self.readers.stopped += 1;
        log::warn!(
            "client {}: its read of an old version keeps {} MiB of replaced pages: interrupted",
            conn.0,
            held >> 20
        );
        if let Some(client) = self.clients.get_mut(&conn) {
            client.stopping = true;
        }
    }

    /// A request of a client that is being interrupted has ended. Returns whether the client has its failure
    /// with that.
    pub(in crate::node) fn end_stopped_reader(&mut self, conn: ConnectionId, outcome: &Outcome) -> bool {
        let Some(client) = self.clients.get_mut(&conn).filter(|client| client.stopping) else { return false };
        if matches!(&outcome.reply, Some(Reply::Failure(found)) if found.code == failure::INTERRUPTED.code) {
            self.stop_rows(conn);
            return true;
        }
        // The internal rollback, or the request ended before the interrupt. If the client keeps its version, the
        // next check finds it.
        client.stopping = false;
        false
    }

    /// Sends the failure to the client, and ends its open statement and transaction.
    pub(in crate::node) fn stop_rows(&mut self, conn: ConnectionId) {
        self.fail_and_roll_back(conn, statement_stopped());
    }
}
