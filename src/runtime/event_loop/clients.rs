//! Client sockets, and where each client's SQL connection is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;

use crossbeam_channel::Sender;
use mio::{Registry, Token};

use super::evicted_pages::PageRead;
use super::run::FIRST_CONNECTION;
use super::stats::SpaceRequests;
use super::{EventLoop, Phase};
use crate::base::limits::FLUSH_PER_TURN_BYTES;
use crate::base::{Part, Time};
use crate::engine::ConnectionId;
use crate::node::Core;
use crate::node::effect::LogRead;
use crate::node::logged::Logged;
use crate::runtime::net::admission::{Overflow, is_near_reserve};
use crate::runtime::net::{ACCEPT_RETRY, Connection, ReadOutcome, SharedSocket, Stream, WriteOutcome};
use crate::runtime::peers::Peers;
use crate::runtime::sql::SqlConn;
use crate::runtime::sql::cost::Expected;
use crate::runtime::sql::work::{self, SqlWork};
use crate::sqlite::Interrupter;

/// Reads from one socket before the others have their turn.
const READS_PER_TURN: usize = 16;

/// Buffers per write. This many pages roughly match a socket's byte limit per iteration.
const PARTS_PER_WRITE: usize = 64;

/// A socket's written bytes are recorded in `Sockets::flushed` only above this amount.
const TRACKED_BYTES_MIN: usize = 16 << 10;

/// Bytes per read of an overflow connection: a peer's first request is shorter.
const FIRST_REQUEST_BYTES: usize = 8 << 10;

/// Where a client's SQL connection is.
pub(super) enum SqlOwner {
    Here(Box<SqlConn>),
    Away(Interrupter),
    Opening,
}

/// Number of `mio` tokens for connections. On 32-bit systems tokens have 32 bits, and wrap around after a
/// year or two.
const TOKENS: u64 = (usize::MAX - FIRST_CONNECTION) as u64;

/// The sockets and SQL connections of all clients.
#[derive(Default)]
pub struct Sockets {
    pub(super) connections: BTreeMap<ConnectionId, Connection>,
    pub(super) sql: BTreeMap<ConnectionId, SqlOwner>,
    pub(super) to_flush: BTreeSet<ConnectionId>,
    /// Sockets that may take more bytes, once the others had their turn.
    pub(super) to_flush_next_turn: BTreeSet<ConnectionId>,
    /// Bytes written to each socket in this iteration, if more than [`TRACKED_BYTES_MIN`].
    pub(super) flushed: BTreeMap<ConnectionId, usize>,
    /// Sockets that may hold bytes which their sessions did not want yet.
    unread: BTreeSet<ConnectionId>,
    /// Connections beyond the limit for clients, oldest first. Some may be closed, or belong to peers by now.
    overflow: VecDeque<ConnectionId>,
    /// When to retry after `accept` failed.
    pub(super) accept_again: Option<Time>,
    pub(super) space_requests: SpaceRequests,
    /// Requests of dumps for evicted pages; the thread behind it starts with the first one.
    pub(super) page_reader: Option<Sender<PageRead>>,
    /// Like `page_reader`, for requests of change streams for old log entries.
    pub(super) log_reader: Option<Sender<(ConnectionId, LogRead)>>,
    /// While another thread steps the loop: the sockets whose replies it sends afterwards.
    pub(super) deferred: Option<Vec<Arc<SharedSocket>>>,
    /// Warnings about clients that were not accepted.
    pub(super) logged: Logged,
    next: u64,
}

impl EventLoop {
    /// Handles a writable socket. Every poll event of such a socket has that flag, even if there is nothing
    /// to send.
    pub(super) fn handle_writable(&mut self, conn: ConnectionId) {
        let has_room = self.sockets.connections.get_mut(&conn).is_some_and(Connection::send_deferred);
        if has_room && !self.core.output(conn).is_empty() {
            self.sockets.to_flush.insert(conn);
        }
    }

    pub(super) fn flush(&mut self, conn: ConnectionId, now: Time) {
        // A client that reads its replies may get more at once: without a limit, one iteration would last as
        // long as it keeps up.
        let before = self.sockets.flushed.get(&conn).copied().unwrap_or(0);
        let written = self.write(conn, before, now);
        if written > before.max(TRACKED_BYTES_MIN) {
            self.sockets.flushed.insert(conn, written);
        }
    }

    /// Writes to a socket that took `written` bytes in this iteration; returns the new sum.
    fn write(&mut self, conn: ConnectionId, mut written: usize, now: Time) -> usize {
        while let Some(connection) = self.sockets.connections.get_mut(&conn) {
            let output = self.core.output(conn);
            if output.is_empty() {
                break;
            }
            if written >= FLUSH_PER_TURN_BYTES {
                // The poll reports a writable socket only once.
                self.sockets.to_flush_next_turn.insert(conn);
                break;
            }
            let outcome = if self.core.has_more_output(conn) {
                let parts = self.core.output_parts(conn).take(PARTS_PER_WRITE).map(IoSlice::new);
                connection.write_parts(&parts.collect::<Vec<_>>())
            } else if let Some(deferred) = &mut self.sockets.deferred
                && let Some(socket) = connection.defer(output)
            {
                deferred.push(socket);
                WriteOutcome::Bytes(output.len())
            } else {
                connection.write(output)
            };
            match outcome {
                WriteOutcome::Bytes(count) => {
                    written += count;
                    self.core.handle_written(conn, count, now);
                }
                // The poll reports when the socket is writable again.
                WriteOutcome::Blocked => break,
                WriteOutcome::Gone => self.drop_socket(conn, now),
            }
        }
        written
    }

    pub(super) fn drop_socket(&mut self, conn: ConnectionId, now: Time) {
        self.sockets.unread.remove(&conn);
        self.sockets.to_flush_next_turn.remove(&conn);
        self.sockets.space_requests.forget(conn);
        self.cancel_verify(conn);
        if let Some(mut connection) = self.sockets.connections.remove(&conn) {
            connection.deregister(&self.registry);
            self.core.handle_gone(conn, now);
        }
    }

    pub(super) fn accept(&mut self) {
        let now = self.clock.now();
        while let Some(acceptor) = &self.acceptor {
            match acceptor.accept() {
                Ok(Some(stream)) => self.admit(stream, now),
                Ok(None) => return,
                Err(error) => return self.sockets.handle_accept_failed(&error, now),
            }
        }
    }

    pub(super) fn admit(&mut self, stream: Stream, now: Time) {
        if is_near_reserve(stream.fd()) {
            self.handle_descriptor_shortage(now);
        }
        let overflow = Overflow::of(&stream, self.sockets.connections.len());
        let place @ (conn, _) = self.sockets.next_id_and_token(&self.peers);
        if let Err(error) = self.sockets.add(stream, place, &self.registry, &mut self.core) {
            return self.sockets.logged.warn(&format!("a client could not be accepted: {error}"), now);
        }
        let Some(Overflow { reason, kept_max }) = overflow else { return };
        self.sockets.logged.warn(&format!("new clients are refused: {reason}"), now);
        self.core.handle_overflow(conn, reason);
        let Sockets { overflow, connections, .. } = &mut self.sockets;
        overflow.retain(|conn| connections.contains_key(conn) && !self.core.is_peer(*conn));
        overflow.push_back(conn);
        while self.sockets.overflow.len() > kept_max
            && let Some(oldest) = self.sockets.overflow.pop_front()
        {
            // Many connections may have been accepted since the last poll: a peer's request may be waiting.
            self.read(oldest, &mut [0; FIRST_REQUEST_BYTES], false, now);
            if !self.core.is_peer(oldest) {
                self.flush(oldest, now);
                self.drop_socket(oldest, now);
            }
        }
    }

    /// Reads the bytes that have arrived. The poll reports the end of a stream only once, perhaps along with
    /// the last bytes: with `ends` set, this must read until that end.
    pub(super) fn read(&mut self, conn: ConnectionId, buffer: &mut [u8], ends: bool, now: Time) {
        for _ in 0..READS_PER_TURN {
            let Some(connection) = self.sockets.connections.get_mut(&conn) else { return };
            if !self.core.wants_bytes(conn) {
                self.sockets.unread.insert(conn);
                return;
            }
            self.sockets.unread.remove(&conn);
            match connection.read(buffer) {
                ReadOutcome::Bytes(count) => {
                    // A lease promise counts from this time. The process may have been paused since `now`.
                    let arrived = self.clock.now();
                    self.core.handle_bytes(conn, buffer.part(..count), arrived);
                    if count < buffer.len() && !ends {
                        return;
                    }
                }
                ReadOutcome::Nothing => return,
                ReadOutcome::Gone => return self.drop_socket(conn, now),
            }
        }
        // The other sockets come first; the next iteration continues reading at once.
        self.sockets.unread.insert(conn);
    }

    /// Reads from sockets whose sessions did not want more bytes before.
    pub(super) fn resume_reads(&mut self, buffer: &mut [u8], now: Time) {
        if self.sockets.unread.is_empty() {
            return;
        }
        for conn in self.unread_and_wanted().collect::<Vec<_>>() {
            // The poll may have reported the stream's end while the session did not read.
            self.read(conn, buffer, true, now);
        }
    }

    /// Unread sockets whose sessions want more bytes now.
    pub(super) fn unread_and_wanted(&self) -> impl Iterator<Item = ConnectionId> {
        self.sockets.unread.iter().copied().filter(|conn| self.core.wants_bytes(*conn))
    }

    /// Chooses the thread for a statement. Short ones are queued for the loop thread, and long ones go to the
    /// SQL threads. Those also take short reads while the loop thread has a backlog.
    pub(super) fn run_sql(&mut self, work: SqlWork, now: Time) {
        let expected = self.costs.expected(work.conn(), work.holds_lock());
        if expected.is_short && !(expected.overflows(self.ready.len()) && work::runs_in_parallel()) {
            self.ready.push_back((work, expected));
        } else {
            self.pool.submit(work, expected, now);
        }
    }

    /// The next statement for the loop thread. Those that may not be tried there go to the SQL threads.
    pub(super) fn next_ready(&mut self) -> Option<(SqlWork, Expected)> {
        loop {
            let (work, expected) = self.ready.pop_front()?;
            if self.overruns.allows(expected.estimate) {
                self.overruns.handle_begin(work.conn(), expected.estimate.shape);
                return Some((work, expected));
            }
            self.pool.submit(work, expected, self.clock.now());
        }
    }

    /// An idle loop thread closes the connection itself. Another thread would free the schema while the client's next
    /// connection reads it, and both would contend for the allocator.
    pub(super) fn close_sql(&mut self, conn: ConnectionId, now: Time) {
        let Some(sql) = self.sockets.lend(conn) else { return };
        if matches!(self.phase, Phase::Serving) && self.ready.is_empty() && !sql.holds_lock() {
            self.ready.push_back((SqlWork::Close { conn, sql }, Expected::TRIVIAL));
        } else {
            self.pool.submit(SqlWork::Close { conn, sql }, Expected::TRIVIAL, now);
        }
    }

    pub(super) fn forget_sql(&mut self, conn: ConnectionId, now: Time) {
        self.costs.forget(conn);
        self.overruns.handle_end(conn);
        self.sockets.sql.remove(&conn);
        self.core.handle_sql_closed(conn, now);
    }
}

impl Sockets {
    /// Schedules a retry after `accept` ran out of descriptors. The poll reports neither that some are free
    /// again, nor the waiting client a second time.
    fn handle_accept_failed(&mut self, error: &io::Error, now: Time) {
        self.logged.warn(&format!("accepting a client failed: {error}"), now);
        self.accept_again = Some(now.after(ACCEPT_RETRY));
    }

    fn add(
        &mut self,
        stream: Stream,
        (conn, token): (ConnectionId, Token),
        registry: &Registry,
        core: &mut Core,
    ) -> io::Result<()> {
        let connection = Connection::new(stream, registry, token)?;
        self.connections.insert(conn, connection);
        core.handle_connected(conn);
        Ok(())
    }

    /// A new connection id and its `mio` token, which no open connection has.
    pub(super) fn next_id_and_token(&mut self, peers: &Peers) -> (ConnectionId, Token) {
        self.next += 1;
        while older_with_token(self.next, TOKENS).any(|old| self.is_open(old, peers)) {
            self.next += 1;
        }
        let place = usize::try_from(self.next % TOKENS).unwrap_or(usize::MAX);
        (ConnectionId(self.next), Token(place.saturating_add(FIRST_CONNECTION)))
    }

    /// The connection with this `mio` token.
    pub(super) fn conn_at(&self, token: usize, peers: &Peers) -> ConnectionId {
        let newest = newest_at(token.saturating_sub(FIRST_CONNECTION) as u64, self.next, TOKENS);
        older_with_token(newest.0, TOKENS).find(|old| self.is_open(*old, peers)).unwrap_or(newest)
    }

    fn is_open(&self, conn: ConnectionId, peers: &Peers) -> bool {
        self.connections.contains_key(&conn) || peers.owns(conn)
    }

    /// Takes a client's SQL connection out, for an SQL thread.
    pub(super) fn lend(&mut self, conn: ConnectionId) -> Option<Box<SqlConn>> {
        match self.sql.remove(&conn) {
            Some(SqlOwner::Here(sql)) => {
                self.sql.insert(conn, SqlOwner::Away(sql.interrupter()));
                Some(sql)
            }
            elsewhere => {
                log::error!("the SQL connection of client {} is missing", conn.0);
                if let Some(place) = elsewhere {
                    self.sql.insert(conn, place);
                }
                None
            }
        }
    }
}

/// The newest id with the token at `place` of `tokens`. `newest` is the last id that was assigned.
fn newest_at(place: u64, newest: u64, tokens: u64) -> ConnectionId {
    let last = newest % tokens;
    let behind = if place <= last { last - place } else { tokens - place + last };
    ConnectionId(newest.saturating_sub(behind))
}

/// The earlier ids with the same token. There are none unless tokens have 32 bits.
fn older_with_token(id: u64, tokens: u64) -> impl Iterator<Item = ConnectionId> {
    std::iter::successors(id.checked_sub(tokens), move |id| id.checked_sub(tokens)).map(ConnectionId)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{ACCEPT_RETRY, Peers, Sockets, TOKENS, newest_at, older_with_token};
    use crate::base::Time;
    use crate::base::log_lines::lines_of;
    use crate::engine::ConnectionId;

    #[test]
    fn that_no_client_is_accepted_is_logged_now_and_then() {
        let lines = lines_of(|| {
            let mut sockets = Sockets::default();
            let mut now = Time(0);
            for _ in 0..600 {
                sockets.handle_accept_failed(&io::ErrorKind::OutOfMemory.into(), now);
                assert_eq!(sockets.accept_again, Some(now.after(ACCEPT_RETRY)));
                now = now.after(ACCEPT_RETRY);
            }
        });
        assert_eq!(lines.len(), 2, "in a minute");
    }

    #[test]
    fn a_connection_is_found_by_its_token_also_when_those_have_begun_anew() {
        for newest in 1..50 {
            for id in newest.max(10) - 9..=newest {
                assert_eq!(newest_at(id % 10, newest, 10), ConnectionId(id), "of {newest}");
            }
        }
        assert!(older_with_token(25, 10).eq([15, 5].map(ConnectionId)), "these may still be open");
        let mut sockets = Sockets { next: TOKENS - 3, ..Sockets::default() };
        let peers = Peers::default();
        for _ in 0..5 {
            let (conn, token) = sockets.next_id_and_token(&peers);
            assert_eq!(sockets.conn_at(token.0, &peers), conn);
        }
    }
}
