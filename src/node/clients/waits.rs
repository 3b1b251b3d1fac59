//! Waits: clients in `PRAGMA dqlite_wait`, until their database changes or their time is up.
//!
//! A wait is an element of two ordered sets: it has no thread, lock or version, and a commit looks only at the waits of
//! its own database. Replies need no confirmed leadership: a position that is too old only ends the next wait at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::context::Context;
use crate::base::{Entry, EntryKind, Time};
use crate::codec::client::{Cell, Failure, RowsWriter};
use crate::codec::command::{frames_filename, is_part};
use crate::engine::wait::WAIT_MS_MAX;
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::session::Reply;

/// `SQLITE_ERROR`, the result code for an invalid statement.
const ERROR: u64 = 1;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// All waits of the node. One whose request has failed meanwhile may stay until it is due.
#[derive(Default)]
pub(super) struct Waits {
    by_client: BTreeMap<ConnectionId, (DatabaseId, Time)>,
    by_database: BTreeSet<(DatabaseId, ConnectionId)>,
    by_time: BTreeSet<(Time, ConnectionId)>,
    /// Databases that have changed, and still have waits to end.
    changed: BTreeSet<DatabaseId>,
    /// When a follower checks next that it still receives commits. A leader's waits end with its leadership.
    check_at: Option<Time>,
}

impl Waits {
    pub fn poll_timeout(&self) -> Option<Time> {
        let changed = (!self.changed.is_empty()).then_some(Time(0));
        Time::earliest([changed, self.by_time.first().map(|(until, _)| *until), self.check_at])
    }

    /// While there are waits, schedules a check that this follower is up to date, at most a second from now.
    pub fn check_later(&mut self, now: Time) {
        if !self.by_client.is_empty() {
            self.check_at.get_or_insert(now.after(CHECK_INTERVAL));
        }
    }

    /// Returns whether the scheduled check is due, and if so clears the timer.
    pub fn poll_check(&mut self, now: Time) -> bool {
        self.check_at.take_if(|at| *at <= now).is_some()
    }

    /// Removes all waits, and returns their clients.
    pub fn take_all(&mut self) -> Vec<ConnectionId> {
        std::mem::take(self).by_client.into_keys().collect()
    }

    pub fn insert(&mut self, conn: ConnectionId, db: DatabaseId, until: Time) {
        self.remove(conn);
        if self.changed.remove(&db) {
            // The waits from before the change must end, and this one must not.
            let earlier: Vec<ConnectionId> = self.of_database(db).collect();
            earlier.into_iter().for_each(|conn| self.make_due(conn));
        }
        self.by_client.insert(conn, (db, until));
        self.by_database.insert((db, conn));
        self.by_time.insert((until, conn));
    }

    pub fn remove(&mut self, conn: ConnectionId) {
        if let Some((db, until)) = self.by_client.remove(&conn) {
            self.by_database.remove(&(db, conn));
            self.by_time.remove(&(until, conn));
        }
    }

    pub fn handle_applied(&mut self, entry: &Entry, databases: &Databases) {
        if self.by_database.is_empty() || entry.kind != EntryKind::Command || is_part(&entry.payload) {
            return;
        }
        let db = entry.payload.parts().next().and_then(frames_filename).and_then(|name| databases.find(name));
        if let Some(db) = db.filter(|db| self.of_database(*db).next().is_some()) {
            self.changed.insert(db);
        }
    }

    /// Removes and returns a wait that ends now.
    pub fn poll_ended(&mut self, now: Time) -> Option<ConnectionId> {
        let ended = loop {
            let Some(&db) = self.changed.first() else {
                break self.by_time.first().filter(|(until, _)| *until <= now)?.1;
            };
            let next = self.of_database(db).next();
            match next {
                Some(conn) => break conn,
                None => _ = self.changed.remove(&db),
            }
        };
        self.remove(ended);
        Some(ended)
    }

    fn of_database(&self, db: DatabaseId) -> impl Iterator<Item = ConnectionId> {
        self.by_database.range((db, ConnectionId(0))..=(db, ConnectionId(u64::MAX))).map(|(_, conn)| *conn)
    }

    fn make_due(&mut self, conn: ConnectionId) {
        if let Some((db, until)) = self.by_client.get_mut(&conn) {
            self.by_database.remove(&(*db, conn));
            self.by_time.remove(&(std::mem::take(until), conn));
            self.by_time.insert((Time(0), conn));
        }
    }
}

/// The position of a database: the last entry that may have changed it, so never 0. A restore or a recovery
/// reuses log indexes, so such a cluster adds an offset derived from its ID. The sum still fits a
/// floating-point number.
pub(super) fn position_of(db: DatabaseId, node: &Context<'_>) -> u64 {
    let entry =
        node.databases.get(db).map_or(1, |state| state.database.entry_of(state.database.committed_seq()).0);
    let identity = node.identity.filter(|identity| identity.replaces_another());
    entry.max(1) + identity.map_or(0, |identity| (identity.id.0 % 4095 + 1) << 40)
}

/// The result of the PRAGMA: one row with the position.
pub(super) fn position_row(position: u64) -> Reply {
    let mut rows = RowsWriter::new(["position"]);
    rows.begin_row();
    rows.push(Cell::Integer(position.cast_signed()));
    Reply::Message(rows.finish())
}

pub(super) fn bad_argument() -> Failure {
    let text = format!(
        "dqlite_wait: expected 'POSITION MILLISECONDS', with at most {WAIT_MS_MAX} ms, as in '0 5000'"
    );
    Failure::new(ERROR, text)
}

pub(super) fn in_transaction() -> Failure {
    Failure::new(ERROR, "dqlite_wait: not possible within a transaction, which would never see the change")
}

#[cfg(test)]
mod tests {
    use super::Waits;
    use crate::base::Time;
    use crate::engine::{ConnectionId, DatabaseId};

    #[test]
    fn a_change_ends_the_earlier_waits_of_its_database_and_no_others() {
        let mut waits = Waits::default();
        for (conn, db) in [(1, 1), (2, 2), (3, 1), (4, 1)] {
            waits.insert(ConnectionId(conn), DatabaseId(db), Time(100 + conn));
        }
        assert_eq!((waits.poll_timeout(), waits.poll_ended(Time(5))), (Some(Time(101)), None));
        waits.changed.insert(DatabaseId(1));
        assert_eq!(waits.poll_ended(Time(5)), Some(ConnectionId(1)));
        waits.insert(ConnectionId(1), DatabaseId(1), Time(200));
        let mut ended =
            |now| std::iter::from_fn(|| waits.poll_ended(Time(now))).map(|it| it.0).collect::<Vec<_>>();
        assert_eq!(ended(5), [3, 4]);
        assert_eq!(ended(199), [2]);
        assert_eq!(ended(200), [1]);
        assert!(waits.by_client.is_empty() && waits.by_database.is_empty() && waits.poll_timeout().is_none());
    }
}
