//! A snapshot from a leader. Its data do not pass through this module. There are three steps:
//!
//! 1. The head of the message is offered, which changes nothing yet.
//! 2. The whole snapshot is on disk next to the live data. From now on, this node does not vote, campaign or accept
//!    entries.
//! 3. The snapshot has taken the place of log and databases.

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::Follower;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::InstallSnapshot;
use crate::consensus::Effect;
use crate::consensus::lineage::Verdict;
use crate::consensus::replica::{RaftReplica, raft_message};

/// The decision on a snapshot whose head has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Store its data, then call [`crate::consensus::Consensus::handle_snapshot_received`].
    Take,
    /// Skip its data: the snapshot is of no use, and any answer was sent.
    Skip,
}

/// A snapshot that is being received or installed.
#[derive(Debug)]
pub(super) struct PendingInstall {
    from: NodeId,
    term: Term,
    meta: SnapshotMeta,
    installing: bool,
    skipped: Option<SkippedSnapshot>,
}

/// Another snapshot that arrived meanwhile: its sender, its term, and the last entry that it covers.
type SkippedSnapshot = (NodeId, Term, (Index, Term));

impl PendingInstall {
    /// Whether the snapshot is still relevant in `term`. It expires with its leader's term, unless it is being
    /// installed.
    fn counts(&self, term: Term) -> bool {
        self.installing || self.term == term
    }
}

impl Follower {
    /// Returns whether the head of a snapshot is valid and comes from the leader, whom this node then follows.
    pub(in crate::consensus) fn admit_snapshot(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        head: &InstallSnapshot,
    ) -> bool {
        if head.term < replica.term() || head.term == Term(0) {
            replica.refuse_append(from, head.meta.index.0);
            return false;
        }
        if head.meta.index == Index(0) || head.meta.term == Term(0) || head.meta.term > head.term {
            log::error!(
                "snapshot of node {from} refused: index {}, term {}",
                head.meta.index,
                head.meta.term
            );
            return false;
        }
        if !self.accepts_leader(replica, from, head.term) {
            return false;
        }
        replica.follow(from, head.term);
        true
    }

    /// Decides whether to receive the data of an admitted snapshot. Also returns any effect that must be performed
    /// first.
    pub(in crate::consensus) fn handle_snapshot_offer(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        head: InstallSnapshot,
        disk_full: bool,
        now: Time,
    ) -> (Offer, Option<Effect>) {
        self.recovered_voters.handle_snapshot(replica, from, &head);
        let place = (head.meta.index, head.meta.term);
        if let Some(intake) = self.intake.as_mut().filter(|intake| intake.counts(head.term)) {
            intake.skipped = Some((from, head.term, place));
            return (Offer::Skip, None);
        }
        if self.declines(replica, from, place, disk_full) {
            return (Offer::Skip, None);
        }
        let effect = match self.lineage.handle_snapshot(replica, from, &head, now) {
            Verdict::Take(effect) => effect,
            Verdict::Wait(effect) => {
                replica.refuse_append(from, head.meta.index.0);
                return (Offer::Skip, effect);
            }
        };
        let meta = head.meta;
        self.intake = Some(PendingInstall { from, term: head.term, meta, installing: false, skipped: None });
        (Offer::Take, effect)
    }

    /// All data of the snapshot are stored. Returns whether to install the snapshot now.
    pub(in crate::consensus) fn handle_snapshot_received(
        &mut self,
        replica: &mut RaftReplica,
        disk_full: bool,
    ) -> bool {
        let (Some(raw), Some(intake)) = (replica.raw(), &self.intake) else { return false };
        let from = intake.from;
        let meta = (intake.meta.index, intake.meta.term);
        let state = raw.raft.state;
        let term = intake.term;
        let follows =
            matches!(state, StateRole::Follower | StateRole::PreCandidate) && replica.term() == term;
        if !follows || self.declines(replica, from, meta, disk_full) {
            self.end_intake(replica);
            return false;
        }
        if state == StateRole::PreCandidate {
            // This node has missed heartbeats, and cannot be elected without the entries of this snapshot.
            replica.follow(NodeId(0), term);
        }
        if let Some(intake) = &mut self.intake {
            intake.installing = true;
        }
        true
    }

    /// The data did not arrive completely.
    pub(in crate::consensus) fn handle_snapshot_broken_off(&mut self, replica: &mut RaftReplica) {
        if !self.is_installing() {
            self.end_intake(replica);
        }
    }

    /// The installation has ended, and after a success the log is replaced. Answers the leader.
    pub(in crate::consensus) fn handle_snapshot_installed(
        &mut self,
        replica: &mut RaftReplica,
        success: bool,
    ) {
        let Some(PendingInstall { from, term, meta, skipped, .. }) = self.intake.take() else { return };
        // After a change of term the answer would mean something else.
        if replica.term() == term {
            let mut message = raft_message(MessageType::MsgAppendResponse, replica.id(), from, term);
            message.index = meta.index.0;
            message.reject = !success;
            replica.answer(message);
        }
        self.answer_skipped(replica, skipped);
    }

    /// The snapshot that is being installed.
    pub(in crate::consensus) fn installing(&self) -> Option<&SnapshotMeta> {
        self.intake.as_ref().filter(|intake| intake.installing).map(|intake| &intake.meta)
    }

    pub(in crate::consensus) fn is_installing(&self) -> bool {
        self.installing().is_some()
    }

    /// Whether a snapshot is being received or installed.
    pub(in crate::consensus) fn has_intake(&self) -> bool {
        self.intake.is_some()
    }

    /// Whether rejecting a heartbeat at `prev` would name the index of the snapshot that `from` is sending. A C leader
    /// would mistake that for a rejection of the snapshot.
    pub(super) fn is_ambiguous(&self, (from, term): (NodeId, Term), prev: Index) -> bool {
        self.intake
            .as_ref()
            .is_some_and(|intake| intake.from == from && intake.meta.index == prev && intake.counts(term))
    }

    /// Declines the snapshot if the disk is full or the snapshot is not needed, and returns whether it did. The leader
    /// gets a response, or it would wait for the whole installation timeout.
    fn declines(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        place: (Index, Term),
        disk_full: bool,
    ) -> bool {
        if disk_full {
            replica.refuse_append(from, place.0.0);
            return true;
        }
        self.covers(replica, from, place)
    }

    /// Returns whether the log already covers the snapshot, and if so acknowledges it. A snapshot that conflicts with a
    /// committed entry is useless too, but is logged instead of acknowledged.
    fn covers(&mut self, replica: &mut RaftReplica, from: NodeId, (index, term): (Index, Term)) -> bool {
        let Some(raw) = replica.raw() else { return false };
        let log = &raw.raft.raft_log;
        let committed = index.0 <= log.committed;
        let covered = committed || log.match_term(index.0, term.0);
        let ours = replica.term_at(index).unwrap_or(term);
        if committed && ours != term {
            self.log_conflict(replica, from, replica.term(), (index, term, ours));
        } else if covered {
            self.common_write.handle_covered_snapshot(from, replica.term());
            let me = replica.id();
            let mut message = raft_message(MessageType::MsgAppendResponse, me, from, replica.term());
            message.index = index.0;
            replica.answer(message);
        }
        covered
    }

    fn end_intake(&mut self, replica: &mut RaftReplica) {
        if let Some(intake) = self.intake.take() {
            self.answer_skipped(replica, intake.skipped);
        }
    }

    /// Answers the sender of another snapshot that arrived meanwhile: otherwise it would send again only
    /// after a timeout.
    fn answer_skipped(&mut self, replica: &mut RaftReplica, skipped: Option<SkippedSnapshot>) {
        if let Some((from, term, place)) = skipped
            && term == replica.term()
            && !self.covers(replica, from, place)
        {
            replica.refuse_append(from, place.0.0);
        }
    }
}
