//! The core's part of a verification: it pins the databases at the entries that clients wait for, and keeps the verdict
//! for reports. Other threads do all reading.

use std::collections::BTreeMap;

use super::effect::{Effect, Outbox, PinnedDatabases};
use crate::base::{Entry, EntryKind, Index, Term};
use crate::codec::client::verify::TaskState;
use crate::engine::{ConnectionId, Databases};
use crate::format::verdict::StoredVerdict;
use crate::pages::View;

/// The entries at which clients want digests, and the last verdict.
#[derive(Debug, Default)]
pub(super) struct Verification {
    wanted: BTreeMap<ConnectionId, Index>,
    /// Clients for which an [`Effect::Digest`] has been issued but not yet handled.
    pinned: BTreeMap<ConnectionId, Index>,
    /// An index after which no entry has changed a database.
    changed: Index,
    verdict: Option<StoredVerdict>,
}

impl Verification {
    pub fn verdict(&self) -> Option<&StoredVerdict> {
        self.verdict.as_ref()
    }

    pub fn verdict_mut(&mut self) -> &mut StoredVerdict {
        self.verdict.get_or_insert_default()
    }

    /// Sets the entry that a client waits for.
    pub fn want(&mut self, conn: ConnectionId, index: Option<Index>) {
        self.pinned.remove(&conn);
        match index {
            Some(index) => self.wanted.insert(conn, index),
            None => self.wanted.remove(&conn),
        };
    }

    /// The state of a client's verification while no thread is working on it.
    pub fn state(&self, conn: ConnectionId, applied: Index) -> TaskState {
        match self.wanted.get(&conn) {
            Some(index) if *index < applied => TaskState::Missed,
            Some(_) => TaskState::Waiting,
            None if self.pinned.contains_key(&conn) => TaskState::Running { done: 0, total: 0 },
            None => TaskState::Idle,
        }
    }

    /// Called when an [`Effect::Digest`] is handled. Returns whether the client still wants that entry.
    pub fn take_pin(&mut self, conn: ConnectionId, index: Index) -> bool {
        self.pinned.get(&conn) == Some(&index) && self.pinned.remove(&conn).is_some()
    }

    /// The databases are those of a snapshot at this entry.
    pub fn handle_restored(&mut self, index: Index) {
        self.changed = index;
    }

    pub fn handle_applied(&mut self, entry: &Entry, databases: &Databases, outbox: &mut Outbox) {
        if entry.kind == EntryKind::Command {
            self.changed = entry.index;
        }
        if !self.wanted.is_empty() {
            self.pin_if_wanted((entry.index, entry.term), databases, outbox);
        }
    }

    /// Serves the clients that wait for the last applied entry.
    pub fn pin_if_wanted(
        &mut self,
        (index, term): (Index, Term),
        databases: &Databases,
        outbox: &mut Outbox,
    ) {
        self.wanted.retain(|conn, wanted| {
            if *wanted == index {
                let all = databases.iter().map(|(_, state)| &state.database);
                let versions = all.map(|it| (it.name().to_vec(), it.pin(View::Committed))).collect();
                let pinned = PinnedDatabases { index, term, changed: self.changed, versions };
                outbox.push(Effect::Digest { conn: *conn, pinned });
                self.pinned.insert(*conn, index);
            }
            *wanted != index
        });
    }
}
