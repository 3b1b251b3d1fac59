//! Installation of a leader's snapshot: header and results. The data bypasses the core: it goes from
//! connection to file.

use std::sync::Arc;

use crate::base::limits::SNAPSHOT_TIMEOUT;
use crate::base::{Entry, Event, Index, NodeId, Term, Time, Unread};
use crate::codec::peer::InstallSnapshot;
use crate::consensus::Offer;
use crate::engine::ConnectionId;
use crate::node::clients::Closed;
use crate::node::core::Core;
use crate::node::effect::Effect;
use crate::pages::{Database, Version};

/// A leader's snapshot that is being received. Until it replaces the log it belongs to one leader, and is
/// cancelled with that leader's term.
#[derive(Debug)]
pub(in crate::node) struct SnapshotIntake {
    term: Term,
    /// The last entry that the snapshot covers.
    place: (Index, Term),
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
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

impl SnapshotIntake {
    /// The connection that the snapshot arrives on.
    fn conn(&self) -> Option<ConnectionId> {
        if let Stage::Arriving { conn, .. } = self.stage { Some(conn) } else { None }
    }

    /// The timeout of the snapshot, if no more bytes arrive.
    fn silent_at(&self) -> Option<Time> {
        let Stage::Arriving { last_received, .. } = self.stage else { return None };
        last_received.map(|at| at.after(SNAPSHOT_TIMEOUT))
    }

    fn is_paused(&self) -> bool {
        matches!(self.stage, Stage::Arriving { last_received: None, .. })
    }
}

impl Core {
    /// Whether this connection must not be read now, because too many bytes of its snapshot wait.
    pub(in crate::node) fn is_intake_paused(&self, conn: ConnectionId) -> bool {
        self.intake.as_ref().is_some_and(|intake| intake.conn() == Some(conn) && intake.is_paused())
    }

    /// The connection that a snapshot arrives on.
    pub(in crate::node) fn intake_conn(&self) -> Option<ConnectionId> {
        self.intake.as_ref()?.conn()
    }

    /// Whether a snapshot is replacing log and databases.
    pub(in crate::node) fn is_installing(&self) -> bool {
        self.intake.as_ref().is_some_and(|intake| matches!(intake.stage, Stage::Installing))
    }

    /// When [`Self::check_intake`] has something to do, if no bytes arrive before.
    pub(in crate::node) fn intake_timeout(&self) -> Option<Time> {
        self.intake.as_ref()?.silent_at()
    }

    /// Cancels a snapshot whose leader is gone: there is a new term, or no more bytes arrive. A machine that
    /// failed does not close its connections.
    pub(in crate::node) fn check_intake(&mut self, now: Time) {
        let Some(intake) = &self.intake else { return };
        let (conn, silent) = (intake.conn(), intake.silent_at().is_some_and(|at| at <= now));
        let over = intake.term < self.consensus.term() && !self.is_installing();
        if over {
            self.end_intake("the term of its leader is over");
        } else if let Some(conn) = conn.filter(|_| silent) {
            self.end_intake("no more data arrived");
            self.close_inbound(conn, "a snapshot transfer has stalled", now);
        }
    }

    fn end_intake(&mut self, why: &str) {
        log::warn!("a snapshot of the leader was cancelled: {why}");
        self.intake = None;
        self.consensus.handle_snapshot_broken_off();
        self.effects.push_back(Effect::DropSnapshot);
    }

    /// The node stops: snapshots that are being written or received end with it, which is no failure. None
    /// begins any more: its thread would keep the directory locked after the stop.
    pub fn end_snapshots(&mut self) {
        (self.stops, self.snapshot_in_flight) = (true, None);
        self.effects.retain(|effect| !matches!(effect, Effect::Snapshot(_) | Effect::TakeSnapshot(..)));
        self.intake.take_if(|intake| !matches!(intake.stage, Stage::Installing));
    }

    /// The header of a snapshot has arrived on a connection of this server; its data follows.
    pub(in crate::node) fn handle_snapshot_head(
        &mut self,
        conn: ConnectionId,
        (from, address): (NodeId, &str),
        head: InstallSnapshot,
        now: Time,
    ) {
        // The same or another leader starts again; the old connection may never be closed.
        if let Some(old) =
            self.intake.as_ref().filter(|intake| intake.term <= head.term).and_then(SnapshotIntake::conn)
        {
            self.cancel_intake_on(old);
        }
        match self.consensus.handle_snapshot_offer(from, address, head.clone(), now) {
            Offer::Skip => {}
            Offer::Take => {
                let stage = Stage::Arriving { conn, last_received: Some(now) };
                let place = (head.meta.index, head.meta.term);
                self.intake = Some(SnapshotIntake { term: head.term, place, stage });
                let form = self.space.handle_intake(head.data_bytes);
                self.effects.push_back(Effect::TakeSnapshot(head, form));
            }
        }
    }

    /// Bytes of the snapshot whose header came last on this connection.
    pub(in crate::node) fn handle_snapshot_bytes(&mut self, conn: ConnectionId, bytes: Vec<u8>, now: Time) {
        if self.intake_conn() == Some(conn) {
            self.pause_intake(self.is_intake_paused(conn), now);
            self.effects.push_back(Effect::SnapshotBytes { bytes });
        }
    }

    /// All bytes of the snapshot have arrived.
    pub(in crate::node) fn handle_snapshot_end(&mut self, conn: ConnectionId) {
        if let Some(intake) = self.intake.as_mut().filter(|intake| intake.conn() == Some(conn)) {
            intake.stage = Stage::Complete;
        }
    }

    /// The connection is closed.
    pub(in crate::node) fn cancel_intake_on(&mut self, conn: ConnectionId) {
        if self.intake_conn() == Some(conn) {
            self.end_intake("the connection ended before all of it had arrived");
        }
    }

    /// Sets whether there is room for more bytes of the snapshot.
    pub fn pause_intake(&mut self, paused: bool, now: Time) {
        if let Some(SnapshotIntake { stage: Stage::Arriving { last_received, .. }, .. }) = &mut self.intake {
            *last_received = (!paused).then_some(now);
        }
    }

    /// The snapshot could not be stored, or is damaged. Log and databases are unchanged.
    pub fn handle_intake_failed(&mut self, text: &str, now: Time) {
        self.space.handle_intake_failed();
        if self.intake.take().is_some() && self.consensus.handle_snapshot_received() {
            self.consensus.handle_snapshot_installed(Err(text.to_owned()));
        }
        self.run_until_idle(now);
    }

    /// The snapshot is stored and checked. Returns whether to install it: it may be no longer needed.
    pub fn handle_intake_stored(&mut self, now: Time) -> bool {
        let Some(intake) = &mut self.intake else { return false };
        let placed = self.consensus.handle_snapshot_received();
        if placed {
            intake.stage = Stage::Installing;
        } else {
            self.intake = None;
        }
        self.run_until_idle(now);
        placed
    }

    /// The snapshot has replaced the log on disk, and these are its databases. Returns old versions, which
    /// may be large: drop them on another thread.
    pub fn handle_restored(&mut self, databases: Vec<Arc<Database>>, now: Time) -> Vec<Arc<Version>> {
        let Some(intake) = self.intake.take() else { return Vec::new() };
        let (index, term) = intake.place;
        log::info!("the snapshot at {index} is installed");
        // Clients with follower reads must open again: a name may stand for another database now.
        self.fail_clients(&[], Closed::All, now);
        let old = self.databases.restore(databases);
        self.databases.note_snapshot(index.0);
        self.forget_all_empty();
        // The snapshot may skip entries that removed members and added them again.
        self.impostors.clear();
        self.restart_from(index, term);
        self.counters.snapshots.received += 1;
        self.recorder.note(now, Event::Restored, [index.0, term.0]);
        self.consensus.handle_snapshot_installed(Ok(()));
        self.forget_removed();
        self.run_until_idle(now);
        old
    }

    /// The snapshot could not be installed; the log on disk ends before `next`. Without `no_space` it is
    /// unknown what is durable.
    pub fn handle_not_restored(&mut self, next: Index, no_space: bool, text: &str, now: Time) {
        self.intake = None;
        if no_space {
            self.space.handle_refused();
            self.consensus.handle_tail_lost(next);
            self.consensus.handle_snapshot_installed(Err(text.to_owned()));
        } else {
            self.consensus.fail(&format!("a snapshot could not be installed: {text}"));
        }
        self.run_until_idle(now);
    }

    /// The entries from `first` on that a peer needs, or the reason why they could not be read.
    pub fn handle_entries_read(&mut self, first: Index, result: Result<Vec<Entry>, Unread>, now: Time) {
        self.consensus.handle_entries_read(first, result);
        self.run_until_idle(now);
    }

    /// Whether this peer still needs the snapshot that is being sent in this term.
    #[must_use]
    pub fn awaits_snapshot(&self, peer: NodeId, term: Term) -> bool {
        self.consensus.awaits_snapshot(peer, term)
    }

    /// All bytes of a peer's snapshot were sent.
    pub fn handle_snapshot_written(&mut self, to: NodeId, bytes: u64) {
        self.consensus.handle_snapshot_sent(to, Ok(bytes));
    }
}
