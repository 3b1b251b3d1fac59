//! Installation of a leader's snapshot: header and results. The data bypasses the core: it goes from
//! connection to file.

use crate::base::limits::SNAPSHOT_TIMEOUT;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::InstallSnapshot;
use crate::consensus::{Consensus, Offer};
use crate::engine::ConnectionId;
use crate::node::effect::{Effect, Outbox};

/// A leader's snapshot that is being received. Until the snapshot replaces the log it belongs to one leader, and is
/// cancelled with that leader's term.
#[derive(Debug, Default)]
pub(in crate::node) struct Intake {
    stage: Stage,
    leader_term: Term,
    /// The last entry that the snapshot covers.
    place: (Index, Term),
    /// The bytes that have arrived, and all of them.
    progress: (u64, u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    None,
    Arriving {
        conn: ConnectionId,
        /// When the last bytes arrived. `None` while too many wait to be stored and no more are read.
        last_received: Option<Time>,
    },
    /// All bytes have arrived and are being stored and checked: the connection is not needed any more.
    Complete,
    /// The snapshot is replacing log and databases.
    Installing,
}

impl Intake {
    /// The connection that a snapshot arrives on.
    pub fn conn(&self) -> Option<ConnectionId> {
        if let Stage::Arriving { conn, .. } = self.stage { Some(conn) } else { None }
    }

    /// Whether this connection must not be read now, because too many bytes of its snapshot wait.
    pub fn pauses(&self, conn: ConnectionId) -> bool {
        self.stage == Stage::Arriving { conn, last_received: None }
    }

    /// The bytes that have arrived of a snapshot, and all of them.
    pub fn progress(&self) -> Option<(u64, u64)> {
        self.conn().map(|_| self.progress)
    }

    /// Whether a snapshot is replacing log and databases.
    pub fn is_installing(&self) -> bool {
        self.stage == Stage::Installing
    }

    /// When [`Self::cancel_if_abandoned`] has something to do, if no bytes arrive before.
    pub fn poll_timeout(&self) -> Option<Time> {
        let Stage::Arriving { last_received, .. } = self.stage else { return None };
        last_received.map(|at| at.after(SNAPSHOT_TIMEOUT))
    }

    /// The header of a snapshot has arrived on a connection of this server. Returns whether the data is wanted.
    pub fn handle_head(
        &mut self,
        conn: ConnectionId,
        (from, address): (NodeId, &str),
        head: &InstallSnapshot,
        consensus: &mut Consensus,
        outbox: &mut Outbox,
        now: Time,
    ) -> bool {
        // The same or another leader starts again; the old connection may never be closed.
        if let Some(old) = self.conn()
            && self.leader_term <= head.term
        {
            self.handle_gone(old, consensus, outbox);
        }
        match consensus.handle_snapshot_offer(from, address, head.clone(), now) {
            Offer::Skip => false,
            Offer::Take => {
                let stage = Stage::Arriving { conn, last_received: Some(now) };
                *self = Self {
                    stage,
                    leader_term: head.term,
                    place: (head.meta.index, head.meta.term),
                    progress: (0, head.data_bytes),
                };
                true
            }
        }
    }

    /// Bytes of the snapshot whose header came last on this connection.
    pub fn handle_bytes(&mut self, conn: ConnectionId, bytes: Vec<u8>, outbox: &mut Outbox, now: Time) {
        if self.conn() == Some(conn) {
            self.pause(self.pauses(conn), now);
            self.progress.0 += bytes.len() as u64;
            outbox.push(Effect::SnapshotBytes { bytes });
        }
    }

    /// All bytes of the snapshot have arrived.
    pub fn handle_end(&mut self, conn: ConnectionId) {
        if self.conn() == Some(conn) {
            self.stage = Stage::Complete;
        }
    }

    pub fn pause(&mut self, paused: bool, now: Time) {
        if let Stage::Arriving { last_received, .. } = &mut self.stage {
            *last_received = (!paused).then_some(now);
        }
    }

    /// The connection is closed.
    pub fn handle_gone(&mut self, conn: ConnectionId, consensus: &mut Consensus, outbox: &mut Outbox) {
        if self.conn() == Some(conn) {
            self.cancel("the connection ended before all of it had arrived", consensus, outbox);
        }
    }

    /// Cancels a snapshot whose leader is gone: there is a new term, or no more bytes arrive. Returns a silent
    /// connection to close, since a machine that failed does not close its own.
    pub fn cancel_if_abandoned(
        &mut self,
        consensus: &mut Consensus,
        outbox: &mut Outbox,
        now: Time,
    ) -> Option<ConnectionId> {
        if !matches!(self.stage, Stage::None | Stage::Installing) && self.leader_term < consensus.term() {
            self.cancel("the term of its leader is over", consensus, outbox);
        }
        let silent = self.conn()?;
        if now < self.poll_timeout()? {
            return None;
        }
        self.cancel("no more data arrived", consensus, outbox);
        Some(silent)
    }

    fn cancel(&mut self, why: &str, consensus: &mut Consensus, outbox: &mut Outbox) {
        log::warn!("a snapshot of the leader was cancelled: {why}");
        self.stage = Stage::None;
        consensus.handle_snapshot_broken_off();
        outbox.push(Effect::DropSnapshot);
    }

    /// The snapshot could not be stored, or is damaged.
    pub fn handle_failed(&mut self, text: &str, consensus: &mut Consensus) {
        if self.finish().is_some() && consensus.handle_snapshot_received() {
            consensus.handle_snapshot_installed(Err(text.to_owned()));
        }
    }

    /// The snapshot is stored and checked. Returns whether to install it.
    pub fn handle_stored(&mut self, consensus: &mut Consensus) -> bool {
        let installs = self.stage != Stage::None && consensus.handle_snapshot_received();
        self.stage = if installs { Stage::Installing } else { Stage::None };
        installs
    }

    /// The installation has ended, with any result. Returns the last entry that the snapshot covers.
    pub fn finish(&mut self) -> Option<(Index, Term)> {
        (std::mem::take(&mut self.stage) != Stage::None).then_some(self.place)
    }

    /// The node stops: only an installation that has begun continues.
    pub fn handle_stop(&mut self) {
        if !self.is_installing() {
            self.stage = Stage::None;
        }
    }
}
