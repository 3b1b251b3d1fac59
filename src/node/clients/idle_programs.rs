//! Idle programs: the versions that are kept for clients that run SQLite themselves, between their requests.
//!
//! A client that releases its version after each transaction holds nothing outside of one. Others may or may
//! not be within a transaction: clients of earlier releases, and those that begin reads without asking the
//! leader. Those that have been silent for longer than the readers' age limit share one memory limit, the
//! same as for the readers of one database. A client whose version was released notices that only if it
//! continues to read after others have written.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::client::Client;
use super::context::Context;
use super::reader_limits::ReaderLimits;
use crate::engine::ConnectionId;
use crate::pages::{CommitDenied, Database, Pin, View, WriterId};

/// Releases the version of a client, unless the client has the write lock.
pub(super) fn release_version(conn: ConnectionId, client: &Client, node: &mut Context<'_>) {
    if let Some((database, pin)) = idle_pin(conn, client, node) {
        node.databases.note_garbage(pin.release(&database.pin(View::Committed)));
    }
}

/// Makes the kept versions as cheap as they can be, and releases those of silent clients beyond the limit, the
/// oldest first.
pub(super) fn check_idle_programs(
    clients: &BTreeMap<ConnectionId, Client>,
    limits: ReaderLimits,
    node: &mut Context<'_>,
) {
    let programs = clients.iter().filter_map(|(conn, it)| Some((it.last_pages_request()?, *conn, it)));
    let mut programs: Vec<_> = programs.collect();
    programs.sort_by_key(|(last, ..)| Reverse(last.at));
    let store = node.databases.page_store();
    let limit = store.map_or(limits.bytes, |store| limits.bytes.min(store.budget().bytes as u64 / 4));
    let is_file_full = store.is_some_and(|store| store.is_full());
    let mut memory_left = limit;
    for (last, conn, client) in programs {
        let Some((database, pin)) = idle_pin(conn, client, node) else { continue };
        let committed = database.pin(View::Committed);
        node.databases.note_garbage(pin.refresh(&committed));
        if last.releases || node.now < last.at.after(limits.age) {
            continue;
        }
        let is_full = is_file_full || database.check_writable().is_err_and(CommitDenied::is_shortage);
        let cost = pin.cost(&committed, memory_left);
        if cost.memory <= memory_left && cost.file <= if is_full { 0 } else { limit } {
            memory_left -= cost.memory;
        } else {
            node.databases.note_garbage(pin.release(&committed));
        }
    }
}

/// The pin that keeps a version for a client that has neither a request nor the write lock.
fn idle_pin(conn: ConnectionId, client: &Client, node: &Context<'_>) -> Option<(Arc<Database>, Arc<Pin>)> {
    let db = client.database().filter(|db| client.is_idle() && !node.holds_lock(conn, *db))?;
    let database = &node.databases.get(db)?.database;
    Some((Arc::clone(database), database.kept_pin(WriterId(conn.0))?))
}
