//! The phases of a stop.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use super::{EventLoop, LoopHandle, Message, Phase};
use crate::base::Time;
use crate::engine::ConnectionId;
use crate::node::LastWrites;
use crate::runtime::log_writer::DiskWork;
use crate::runtime::net::lingering;

/// How long a stopping node waits for running statements.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets another thread end a node's writes ahead of its stop. The default is that of a node that does not run.
#[derive(Default)]
pub struct WriteGate(Option<LoopHandle>);

impl WriteGate {
    pub fn new(handle: LoopHandle) -> Self {
        Self(Some(handle))
    }

    /// Permanently blocks new transactions of programs, and returns whether open ones remain. `None` as for
    /// [`Self::close`].
    pub fn drain(&self, limit: Duration) -> Option<bool> {
        let (reply, is_busy) = bounded(1);
        self.0.as_ref()?.mailbox.post(Message::Drain(reply));
        is_busy.recv_timeout(limit).ok()
    }

    /// Permanently stops accepting writes. It may be called repeatedly. `None` if the node does not answer
    /// within `limit`.
    pub fn close(&self, limit: Duration) -> Option<LastWrites> {
        let (reply, last) = bounded(1);
        self.0.as_ref()?.mailbox.post(Message::EndWrites(reply));
        last.recv_timeout(limit).ok()
    }
}

impl EventLoop {
    pub(super) fn end_writes(&mut self, reply: &Sender<LastWrites>) {
        self.core.end_writes();
        // The requester's timeout may have passed.
        let _ = reply.try_send(self.core.last_writes());
    }

    /// The log writer has closed its files. A node that is unavailable has logged its error before.
    pub(super) fn finish_stop(&mut self) {
        if !self.core.last_writes().is_durable && self.core.unavailable().is_none() {
            log::error!("this node's disk may lack acknowledged commits: keep the other nodes' directories");
        }
        self.phase = Phase::Done;
    }

    pub(super) fn begin_stop(&mut self, now: Time) {
        self.access = None;
        self.publisher = None;
        self.transfers.end();
        self.verify_tasks.cancel_repair();
        self.core.end_snapshots();
        // Send the last messages on existing connections only: other nodes may have stopped already.
        self.dials.close();
        self.core.handle_stop(now);
        self.execute_all(now);
        self.serve_peers(now);
        self.phase = Phase::Promised(now);
    }

    /// Closes all sockets. `has_waited`: the node had to wait out its lease promise, because the leader did
    /// not release it.
    fn close_sockets(&mut self, has_waited: bool, now: Time) {
        self.phase = Phase::Draining(now.after(STOP_TIMEOUT));
        self.peers.close(&self.registry);
        if let Some(mut acceptor) = self.acceptor.take() {
            if let Err(error) = self.registry.deregister(acceptor.source()) {
                log::debug!("the listening socket was not registered: {error}");
            }
            if has_waited {
                lingering::linger(acceptor);
            }
        }
        let conns: BTreeSet<ConnectionId> = self.sockets.connections.keys().copied().collect();
        for conn in conns {
            self.drop_socket(conn, now);
        }
    }

    pub(super) fn step_phase(&mut self, now: Time) {
        if let Phase::Promised(since) = self.phase
            && now >= self.core.promised_until()
        {
            self.close_sockets(self.core.promised_until() > since, now);
        }
        if let Phase::Draining(until) = self.phase
            && (self.sockets.sql.is_empty() && self.snapshots_running == 0 || now >= until)
        {
            if self.snapshots_running > 0 {
                log::warn!("a snapshot thread did not end in time; the node stops without it");
            }
            if !self.sockets.sql.is_empty() {
                self.meters.abandoned.store(self.sockets.sql.len() as u64, Ordering::Relaxed);
                log::warn!(
                    "{} statements did not end in time; the node stops without them",
                    self.sockets.sql.len()
                );
            }
            self.submit(DiskWork::Close);
            self.phase = Phase::Closing;
        }
    }
}
