//! Activity of all clients: the requests ACTIVITY and CANCEL, the ages of write locks, and the checks of the slow log.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::Clients;
use super::client::Client;
use super::context::Context;
use crate::base::Time;
use crate::codec::client::activity::{ActiveConnection, Activity, LargeTransaction, State, WITH_STATEMENTS};
use crate::codec::client::{Failure, code, failure};
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::node::stats::LockAges;
use crate::session::{Reply, Session};

/// Limit for the connections in one response.
const LISTED_MAX: usize = 1000;

/// The connection that other writers wait for. A script keeps its turn in the queue between its transactions, too.
fn holder_of(db: DatabaseId, databases: &Databases) -> Option<ConnectionId> {
    let state = databases.get(db)?;
    let granted = state.queue.holder().filter(|conn| !state.queue.is_reserved_by(*conn));
    state.database.lock_holder().map(|holder| ConnectionId(holder.0)).or(granted)
}

fn large_transactions(node: &Context<'_>) -> Vec<LargeTransaction> {
    let committing = node.replica.parts_progress();
    let large = node.databases.iter().filter_map(|(_, state)| {
        let name = state.database.name();
        let (changed, stored) = match committing.as_ref().filter(|it| it.database == name) {
            Some(progress) => (progress.total, progress.done),
            None => (state.database.staged_bytes()?, 0),
        };
        Some(LargeTransaction { database: name.to_vec(), changed, stored })
    });
    large.take(LISTED_MAX).collect()
}

impl Clients {
    /// The clients with a request or a transaction, without texts.
    fn active(&self, databases: &Databases, now: Time) -> Vec<(&Client, ActiveConnection)> {
        let mut waiters = BTreeMap::new();
        for (db, since) in self.connected.values().filter_map(|it| it.database().zip(it.waits_since())) {
            waiters.entry(db).and_modify(|oldest| *oldest = since.min(*oldest)).or_insert(since);
        }
        let active = self.connected.iter().filter_map(|(conn, client)| {
            let db = client.database()?;
            Some((
                client,
                client.activity(holder_of(db, databases) == Some(*conn), waiters.get(&db).copied(), now)?,
            ))
        });
        active.collect()
    }

    pub fn lock_ages(&self, databases: &Databases, now: Time) -> LockAges {
        let mut ages = LockAges::default();
        for (client, entry) in self.active(databases, now) {
            let [held, blocking] =
                [entry.lock_ns, entry.blocking_ns].map(|ns| Duration::from_nanos(ns.unwrap_or(0)));
            ages.held = ages.held.max(held);
            ages.waited = ages.waited.max(blocking).max(now.since(client.waits_since().unwrap_or(now)));
        }
        ages
    }

    pub(super) fn activity_reply(&self, flags: u64, node: &Context<'_>) -> Reply {
        let mut active = self.active(node.databases, node.now);
        active.sort_by_key(|(_, it)| Reverse((it.lock_ns, it.state != State::Watching, it.age_ns)));
        let complete = |(client, mut entry): (&Client, ActiveConnection)| {
            client.trace().add_texts(&mut entry);
            entry.process =
                client.session().and_then(Session::process).map(str::to_owned).unwrap_or_default();
            entry.database = client.database().map(|db| node.name_of(db).to_vec()).unwrap_or_default();
            entry
        };
        let table = &self.counters.activity.table;
        let activity = Activity {
            has_statistics: table.is_on(),
            connections_omitted: active.len().saturating_sub(LISTED_MAX) as u64,
            statements_dropped: table.dropped(),
            connections: active.into_iter().take(LISTED_MAX).map(complete).collect(),
            statements: if flags & WITH_STATEMENTS == 0 { Vec::new() } else { table.list() },
            large: large_transactions(node),
        };
        Reply::Message(activity.encode())
    }

    /// Cancels the connection with this ID. The requester gets its reply when that is done.
    pub(super) fn cancel(&mut self, requester: ConnectionId, id: u64, node: &mut Context<'_>) {
        let target =
            self.connected.iter().find(|(_, client)| client.trace().id() == id).map(|(conn, _)| *conn);
        let failure = match target.and_then(|conn| self.with(conn, node, |client| client.cancel(requester))) {
            Some(true) => return log::info!("an administrator cancels connection {id}"),
            Some(false) => Failure::new(code::BUSY, format!("connection {id} is already being cancelled")),
            None => Failure::new(code::NOT_FOUND, format!("no connection has the ID {id}")),
        };
        self.fail(requester, failure, node);
    }

    /// A writer's busy timeout has passed. This is recorded on the lock holder: writers that retry never wait
    /// long, so their own times would hide the blockage.
    pub(super) fn refuse_writer(&mut self, conn: ConnectionId, db: DatabaseId, node: &mut Context<'_>) {
        if let Some(since) = self.connected.get(&conn).and_then(Client::waits_since)
            && let Some(holder) = holder_of(db, node.databases).and_then(|it| self.connected.get_mut(&it))
        {
            holder.handle_refused_writer(since);
        }
        self.with(conn, node, |client| client.fail_waiting(failure::LOCKED));
    }

    /// Logs the statements and lock holders that have become slow.
    pub fn check_slow(&mut self, databases: &Databases, now: Time) {
        let log = &mut self.counters.activity.slow_log;
        if log.poll_check(now) {
            for (conn, client) in &mut self.connected {
                client.check_slow(
                    client.database().and_then(|db| holder_of(db, databases)) == Some(*conn),
                    log,
                    now,
                );
            }
        }
    }
}
