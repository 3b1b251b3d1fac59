//! External events that abort the requests of many clients at once: lost leadership, a full disk, limits and
//! timeouts.

use super::client::Client;
use super::context::Context;
use super::{ClientEvent, Clients, Closed, idle_programs};
use crate::base::{Time, VersionSeq, limits};
use crate::codec::client::{Failure, failure};
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::effect::Effect;
use crate::pages::WriterId;

impl Clients {
    /// The client has left, or its connection belongs to a peer now.
    pub(super) fn remove(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        self.events.push_back(ClientEvent::Left(conn));
        self.streams.remove(conn);
        self.waits.remove(conn);
        self.cancel_dump(conn, node);
        self.with(conn, node, |client| client.leave());
    }

    /// Fails all requests that cannot be confirmed any more, and closes databases.
    pub fn close_databases(&mut self, closed: Closed, node: &mut Context<'_>) {
        if !node.replica.is_leading() {
            self.reads.clear();
        }
        let mut conns = self.connections();
        conns.retain(|conn| closed == Closed::All || !self.is(*conn, Client::wants_follower_reads));
        self.with_each(&conns, node, |client| client.lose_database());
    }

    /// Ends all use of quarantined databases. Pinned versions and SQLite's caches would keep the damage beyond a repair.
    pub fn close_quarantined(&mut self, node: &mut Context<'_>) {
        self.streams.end_quarantined(node);
        for (conn, failure) in self.dumps.quarantined(node) {
            self.fail_dump(conn, failure, node);
        }
        let is_hidden = |db| node.check_intact(|name| name == node.name_of(db)).is_err();
        let mut conns = self.connections();
        conns.retain(|conn| {
            self.database_of(*conn).is_some_and(is_hidden) && !self.is(*conn, Client::only_replaces)
        });
        self.with_each(&conns, node, |client| client.lose_database());
    }

    /// The node will not serve clients soon: waiting requests fail.
    pub fn fail_queued(&mut self, failure: &Failure, node: &mut Context<'_>) {
        for conn in self.connections() {
            if !node.replica.is_ready() && self.is(conn, Client::has_queued) {
                self.fail(conn, failure.clone(), node);
            }
        }
    }

    /// A full disk caused uncommitted versions to be discarded. The `held` clients' replies were waiting for them.
    pub fn handle_versions_lost(&mut self, held: &[ConnectionId], node: &mut Context<'_>) {
        self.with_each(held, node, |client| client.fail_held());
        self.with_each(&self.connections(), node, |client| client.roll_back_provisional());
    }

    /// This leader cannot commit, because its followers' disks are full. Reads of committed versions
    /// continue. Uncommitted versions stay, and are committed once the followers have space: their writers
    /// learn that the outcome is unknown.
    pub fn handle_followers_full(&mut self, node: &mut Context<'_>) {
        self.fail_queued(&node.full(), node);
        self.with_each(&node.databases.take_held(), node, |client| client.fail_uncommitted());
    }

    /// Applies interrupts that arrived together with their statements, if those still run.
    pub fn apply_early_interrupts(&mut self, node: &mut Context<'_>) {
        while let Some(&(at, conn, number)) = self.early_interrupts.front()
            && at <= node.now
        {
            self.early_interrupts.pop_front();
            self.with(conn, node, |client| client.apply_early_interrupt(number));
        }
    }

    /// Rolls back the client's idle transaction, if the client has sent nothing after this time and reads no rows.
    pub fn roll_back_if_silent(
        &mut self,
        conn: ConnectionId,
        db: DatabaseId,
        since: Time,
        node: &mut Context<'_>,
    ) {
        if self.is(conn, |client| client.silent_since().is_some_and(|at| at <= since))
            && let Some(state) = node.databases.get_mut(db)
        {
            state.queue.handle_activity(conn);
            self.with(conn, node, |client| client.roll_back_idle());
        }
    }

    /// A program is outside a transaction: releases its version, unless it has the write lock.
    pub(super) fn release_version(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        if let Some(client) = self.connected.get(&conn) {
            idle_programs::release_version(conn, client, node);
        }
    }

    pub fn expect_readers(&mut self, now: Time) {
        self.readers.handle_statement(now);
    }

    pub fn are_readers_due(&self, now: Time) -> bool {
        self.readers.poll_timeout().is_some_and(|due| due <= now)
    }

    /// Stops old readers that keep too many replaced pages. With `frees_page_file`, also stops every old
    /// reader that keeps any part of the page file.
    pub fn check_readers(&mut self, frees_page_file: bool, node: &mut Context<'_>) {
        idle_programs::check_idle_programs(&self.connected, self.readers.limits(), node);
        let old =
            self.readers.find_old(node.databases, self.connected.values().any(Client::may_pin), node.now);
        self.stop_idle_dumps(node);
        // The limit is at least the size of all databases, which a single reader can hardly exceed however
        // long it reads.
        let file_bytes =
            if frees_page_file { 0 } else { self.readers.limits().bytes.max(node.databases.size().bytes) };
        for db in old.databases() {
            let is_idle = |conn| self.is(conn, Client::is_idle) && !self.dumps.contains(conn);
            for (conn, seq, held) in old.beyond_limits(db, file_bytes, is_idle, node.databases) {
                let mib = held >> 20;
                if self.dumps.reads(conn, db, seq) {
                    self.counters.readers_stopped += 1;
                    log::warn!("client {}: its dump keeps {mib} MiB of replaced pages: aborted", conn.0);
                    let text = "interrupted: this dump kept too many replaced pages for too long";
                    self.fail_dump(conn, Failure::new(failure::INTERRUPTED.code, text), node);
                } else if revoke_local_pin(WriterId(conn.0), db, seq, node) {
                    self.counters.readers_stopped += 1;
                    log::warn!("a read in this process keeps {mib} MiB of replaced pages: interrupted");
                } else if self.with(conn, node, |client| client.stop_reader()) == Some(true) {
                    self.counters.readers_stopped += 1;
                    log::warn!(
                        "client {}: its read of an old version keeps {mib} MiB of replaced pages: interrupted",
                        conn.0
                    );
                }
            }
        }
    }

    /// With a memory budget the page file grows for a dump: stops the dumps that nobody reads.
    fn stop_idle_dumps(&mut self, node: &mut Context<'_>) {
        if node.databases.page_store().is_none() {
            return;
        }
        for conn in self.dumps.idle_for(limits::DUMP_IDLE_MAX, node.now) {
            let text = format!("interrupted: nothing of this dump was read for {:?}", limits::DUMP_IDLE_MAX);
            self.counters.readers_stopped += 1;
            log::warn!("client {}: {text}", conn.0);
            self.fail_dump(conn, Failure::new(failure::INTERRUPTED.code, text), node);
        }
    }

    /// Ends a dump early. Within a message no failure can be sent: the connection is closed.
    pub(super) fn fail_dump(&mut self, conn: ConnectionId, failure: Failure, node: &mut Context<'_>) {
        if self.dumps.can_fail(conn) {
            self.cancel_dump(conn, node);
            self.fail(conn, failure, node);
        } else {
            node.outbox.push(Effect::Close { conn });
            self.remove(conn, node);
        }
    }

    fn cancel_dump(&mut self, conn: ConnectionId, node: &mut Context<'_>) {
        let unsent = self.dumps.cancel(conn, node.outbox);
        self.forget_if_empty(unsent, node.databases);
    }
}

/// Revokes the pin on version `seq` if `who` is a reader in this process. Returns whether it did.
fn revoke_local_pin(who: WriterId, db: DatabaseId, seq: VersionSeq, node: &mut Context<'_>) -> bool {
    if who < WriterId::FIRST_LOCAL {
        return false;
    }
    let Some(state) = node.databases.get(db) else { return false };
    let Some(garbage) = state.database.kept_pin(who).and_then(|pin| pin.revoke(seq)) else { return false };
    node.databases.note_garbage(garbage);
    true
}
