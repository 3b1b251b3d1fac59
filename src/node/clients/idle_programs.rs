//! Idle programs: the versions that are kept for clients that run SQLite themselves, between their requests.
//!
//! A client that releases its version after each transaction holds nothing outside of one. Others may or may not be
//! within a transaction: clients of earlier releases, and those that begin reads without asking the leader. Once they
//! have been silent for as long as a reader may be old, all of them together keep no more than the readers of one
//! database may. A client whose version was released notices that only if it reads on after others have written.

use std::cmp::Reverse;
use std::sync::Arc;

use super::SqlState;
use super::reader_limits::ReaderLimits;
use crate::base::Time;
use crate::engine::ConnectionId;
use crate::node::core::Core;
use crate::pages::{CommitDenied, Database, Pin, View, WriterId};

impl Core {
    /// Releases the version of a client, unless it has the write lock.
    pub(super) fn release_version(&mut self, conn: ConnectionId) {
        if let Some((database, pin)) = self.idle_pin(conn) {
            let garbage = pin.release(&database.pin(View::Committed));
            self.databases.note_garbage(garbage);
        }
    }

    /// Makes the kept versions as cheap as they can be, and releases those of silent clients beyond the limit, the
    /// oldest first.
    pub(super) fn check_idle_programs(&mut self, limits: ReaderLimits, now: Time) {
        let programs = self.clients.iter().filter_map(|(conn, it)| Some((it.program.last_request()?, *conn)));
        let mut programs: Vec<_> = programs.collect();
        programs.sort_by_key(|(last, _)| Reverse(last.at));
        let store = self.databases.page_store();
        let limit = store.map_or(limits.bytes, |store| limits.bytes.min(store.budget().bytes as u64 / 4));
        let is_file_full = store.is_some_and(|store| store.is_full());
        let mut memory_left = limit;
        for (last, conn) in programs {
            let Some((database, pin)) = self.idle_pin(conn) else { continue };
            let committed = database.pin(View::Committed);
            self.databases.note_garbage(pin.refresh(&committed));
            if last.releases || now < last.at.after(limits.age) {
                continue;
            }
            let is_full = is_file_full || database.check_writable() == Err(CommitDenied::Full);
            let cost = pin.cost(&committed, memory_left);
            if cost.memory <= memory_left && cost.file <= if is_full { 0 } else { limit } {
                memory_left -= cost.memory;
            } else {
                self.databases.note_garbage(pin.release(&committed));
            }
        }
    }

    /// The pin that keeps a version for a client that has neither a request nor the write lock.
    fn idle_pin(&self, conn: ConnectionId) -> Option<(Arc<Database>, Arc<Pin>)> {
        let db = self.clients.get(&conn).filter(|client| matches!(client.sql, SqlState::Idle))?.database?;
        let database = &self.databases.get(db).filter(|_| !self.holds_lock(conn, db))?.database;
        Some((Arc::clone(database), database.kept_pin(WriterId(conn.0))?))
    }
}
