//! Snapshots to peers that lag. Their data do not pass through this module.
//!
//! After a snapshot, raft-rs sends the peer no more entries until it acknowledges the snapshot's index. A failure is
//! reported by the peer or by the thread that sends the data, or results from a timeout. Having written all data does
//! not count as success.

use std::time::Duration;

use raft::eraftpb::MessageType;
use raft::{ProgressState, SnapshotStatus};

use super::Leadership;
use crate::base::limits::{
    SNAPSHOT_INSTALL_BYTES_PER_SECOND, SNAPSHOT_RETRY, SNAPSHOT_RETRY_MAX, SNAPSHOT_TIMEOUT,
};
use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendEntries, AppendResult, InstallSnapshot};
use crate::consensus::log_view::SnapshotPause;
use crate::consensus::replica::RaftReplica;
use crate::consensus::{Effect, SeededBug};

/// The number of consecutive snapshot attempts that a promotion waits for, while it blocks other membership changes.
/// After this many failures, entries are sent instead if the log still has them.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 3;

/// The state of snapshot delivery to one peer.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The deadline for the peer's acknowledgement, set once all data has been written.
    installs_until: Option<Time>,
    /// The last index that the peer has reported. It is 0 while the peer installs a snapshot, perhaps another leader's.
    log_end: Option<Index>,
    /// Failed snapshots in a row.
    failures: u32,
    /// The number of the probe that was sent with the snapshot, behind all earlier appends.
    fence: Option<u64>,
    tail: Option<Tail>,
}

/// The entries that a peer needs after installing a snapshot. They are kept from compaction.
#[derive(Clone, Copy, Debug)]
struct Tail {
    last: Index,
    /// The initial number of entries.
    count: u64,
    /// The last entry that the peer has.
    stored: Index,
    /// When `stored` grew last.
    moved_at: Time,
}

impl Tail {
    fn new(stored: Index, last: Index, now: Time) -> Self {
        Self { last, count: last.0.saturating_sub(stored.0), stored, moved_at: now }
    }
}

impl Delivery {
    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns the number of failures in a row.
    fn handle_failed(&mut self) -> u32 {
        self.installs_until = None;
        self.log_end.take_if(|end| *end == Index(0));
        self.failures = self.failures.saturating_add(1);
        self.failures
    }

    /// The peer has stored more, and lacks the entries of `rest`. `installed`: it has just installed a snapshot.
    fn handle_stored(&mut self, rest: Tail, installed: bool) {
        self.failures = 0;
        let tail = if installed { Some(rest) } else { self.tail };
        self.tail = match tail {
            // More entries were appended meanwhile. Keep those too, as long as the peer's lag is shrinking.
            Some(tail) if rest.stored >= tail.last => (1..tail.count).contains(&rest.count).then_some(rest),
            tail => tail.map(|tail| Tail { stored: rest.stored, moved_at: rest.moved_at, ..tail }),
        };
    }

    /// Returns whether the acknowledgement of the snapshot is overdue. `awaited`: raft-rs waits for one.
    fn handle_time(&mut self, awaited: bool, now: Time) -> bool {
        // A peer that stores nothing may answer all the same, with a full disk for example.
        self.tail.take_if(|tail| now.since(tail.moved_at) >= SNAPSHOT_TIMEOUT);
        if !awaited {
            self.installs_until = None;
        }
        self.installs_until.is_some_and(|until| until < now)
    }
}

impl Leadership {
    /// Returns a probe to send with a first snapshot that ends where the last heartbeats did. Their rejections name the
    /// same index as that of the snapshot would, but they arrive before the answer to the probe. If they wait for
    /// the peer's disk they come later, which costs a second attempt.
    pub(super) fn snapshot_fence(&mut self, replica: &RaftReplica, to: NodeId) -> Option<AppendEntries> {
        let index = replica.log()?.snapshot_meta()?.index;
        let peer = self.peers.get_mut(&to)?;
        let is_ambiguous = peer.sent_to == Some(index) && peer.snapshot.failures == 0;
        peer.snapshot.fence = is_ambiguous.then(|| self.rounds.next_seq());
        Some(self.rounds.probe(replica, peer.snapshot.fence?))
    }

    /// Whether this peer may still be answering appends from before its snapshot. If the probe is lost and the snapshot
    /// is refused, the snapshot's timeout ends the wait.
    pub(super) fn is_before_fence(&self, replica: &RaftReplica, id: NodeId) -> bool {
        // Rejections that arrive together are all handled before the snapshot and its probe are sent.
        let mut unsent = replica.raw().into_iter().flat_map(|raw| &raw.raft.msgs);
        if unsent.any(|it| it.to == id.0 && it.get_msg_type() == MessageType::MsgSnapshot) {
            return true;
        }
        let fence = self.peers.get(&id).and_then(|peer| peer.snapshot.fence);
        fence.is_some_and(|seq| !self.rounds.has_answered(id, seq))
    }

    /// The head of the newest snapshot, which raft-rs wants to send to this peer.
    pub(super) fn snapshot_head(&mut self, replica: &RaftReplica, to: NodeId) -> Option<InstallSnapshot> {
        let meta = replica.log()?.snapshot_meta()?.clone();
        let peer = self.peer(to);
        peer.snapshot.installs_until = None;
        // The answer to a snapshot counts as the answer to an append.
        peer.note_sent(meta.index, meta.index);
        Some(InstallSnapshot { term: self.term, meta, configuration_bytes: Vec::new(), data_bytes: 0 })
    }

    /// Sends the newest snapshot, provided that `head` still describes it and belongs to this term.
    pub(in crate::consensus) fn send_snapshot(
        &mut self,
        replica: &mut RaftReplica,
        (to, address): (NodeId, String),
        head: &InstallSnapshot,
        now: Time,
    ) -> Option<Effect> {
        let newest = replica.log().and_then(|log| log.snapshot_meta());
        let meta = newest.filter(|meta| self.term == head.term && meta.index == head.meta.index).cloned();
        if meta.is_none() {
            self.report_snapshot_failed(replica, to, true, "there is a newer one", now);
        }
        Some(Effect::SendSnapshot { to, address, term: head.term, meta: meta? })
    }

    /// All `bytes` of a snapshot were written to this peer.
    pub(in crate::consensus) fn handle_snapshot_written(&mut self, to: NodeId, bytes: u64, now: Time) {
        // The peer has to write, read and check them.
        let installing = Duration::from_secs(bytes / SNAPSHOT_INSTALL_BYTES_PER_SECOND);
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.snapshot.installs_until = Some(now.after(SNAPSHOT_TIMEOUT.saturating_add(installing)));
        }
    }

    /// Handles a failed snapshot. The next attempt follows after a pause that grows with each consecutive failure.
    pub(in crate::consensus) fn report_snapshot_failed(
        &mut self,
        replica: &mut RaftReplica,
        to: NodeId,
        unreadable: bool,
        text: &str,
        now: Time,
    ) {
        let failures = self.peer(to).snapshot.handle_failed();
        let pause = snapshot_pause(failures);
        log::warn!(
            "node {to} did not get its snapshot, attempt {failures}: {text}; no other one for {} s",
            pause.as_secs()
        );
        replica.call("snapshot failed", |raw| {
            raw.mut_store().begin_pause(to, SnapshotPause { until: now.after(pause), unreadable });
            if failures >= SNAPSHOT_ATTEMPTS_MAX {
                raw.mut_store().prefer_entries();
            }
            raw.report_snapshot(to.0, SnapshotStatus::Failure);
        });
    }

    /// A peer whose log matched up to `before` has accepted an append. `awaited` means that raft-rs was waiting for it
    /// to install a snapshot, which it may just have done.
    pub(super) fn note_success(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        before: Index,
        awaited: bool,
        now: Time,
    ) {
        let peer = self.peer(from);
        peer.denials = 0;
        // A heartbeat is accepted even with a full disk.
        let Some(progress) = replica.progress(from).filter(|progress| progress.matched > before.0) else {
            return;
        };
        let rest = Tail::new(Index(progress.matched), replica.last_index(), now);
        peer.snapshot.handle_stored(rest, awaited && progress.state != ProgressState::Snapshot);
        replica.end_snapshot_pauses(|id, _| id == from);
    }

    /// Times out peers that do not acknowledge their snapshot, or store no entries after it.
    pub(in crate::consensus) fn check_snapshots_sent(&mut self, replica: &mut RaftReplica, now: Time) {
        let Some(raw) = replica.raw() else { return };
        let mut late = Vec::new();
        for (&id, progress) in raw.raft.prs().iter() {
            if self.peer(NodeId(id)).snapshot.handle_time(progress.state == ProgressState::Snapshot, now) {
                late.push(NodeId(id));
            }
        }
        late.sort_unstable();
        for id in late {
            let text = "it has all data, and did not say in time that they are in place";
            self.report_snapshot_failed(replica, id, false, text, now);
        }
        if let Some(log) = replica.log_mut() {
            log.end_pauses(|_, pause| pause.until <= now);
            log.end_shortage(now);
        }
    }

    /// The first index that any peer needs after it has installed its snapshot.
    pub(in crate::consensus) fn first_awaited(&self, replica: &RaftReplica) -> Option<Index> {
        if replica.has_bug(SeededBug::ForgottenTail) {
            return None;
        }
        let raw = replica.raw()?;
        let awaited = raw.raft.prs().iter().filter_map(|(&id, progress)| match progress.state {
            ProgressState::Snapshot => Some(Index(progress.pending_snapshot).next()),
            _ => self.first_in_tail(NodeId(id)),
        });
        awaited.min()
    }

    /// Infers the outcome of a snapshot from the last index in a peer's responses, which is 0 during an installation.
    /// If the peer's log then ends before this leader's snapshot, it installed another leader's, and as a C node
    /// ignored this one.
    pub(super) fn watch_installation(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        answer: &AppendResult,
        now: Time,
    ) {
        let Some(progress) = replica.progress(from) else { return };
        let peer = self.peer(from);
        let last = answer.last_index;
        if progress.state == ProgressState::Snapshot && answer.rejected != AppendResult::RECEIPT {
            // The peer may be sent nothing but read-index probes, whose answers do not count elsewhere.
            peer.evidence.handle_answer(now);
        }
        if answer.rejected == 0 && last.0 == progress.matched && last > Index(0) {
            // The peer has accepted a heartbeat. That proves nothing, since it also does so during an installation.
            return;
        }
        let before = peer.snapshot.log_end.replace(last).filter(|before| *before != last);
        if progress.state != ProgressState::Snapshot || peer.snapshot.installs_until.is_none() {
            return;
        }
        if before == Some(Index(0)) && last.0 < progress.pending_snapshot {
            self.report_snapshot_failed(replica, from, false, "it was busy with that of another leader", now);
        } else if before.is_some() && answer.rejected > 0 && last.0 == progress.pending_snapshot {
            // The peer's acknowledgement was lost, and will not be repeated.
            self.assume_installed(replica, from, now);
        }
    }

    /// Resumes replication after the snapshot that this peer was sent. If the peer lacks it, it rejects the next
    /// append.
    pub(super) fn assume_installed(&mut self, replica: &mut RaftReplica, id: NodeId, now: Time) {
        let Some(progress) = replica.progress(id) else { return };
        self.peer(id).snapshot.tail =
            Some(Tail::new(Index(progress.pending_snapshot), replica.last_index(), now));
        replica.call("snapshot sent", |raw| raw.report_snapshot(id.0, SnapshotStatus::Finish));
    }

    /// Whether a snapshot is being sent to this peer, or the peer has received it and still responds. False after
    /// repeated failures.
    pub(in crate::consensus) fn takes_snapshot(&self, replica: &RaftReplica, id: NodeId, now: Time) -> bool {
        let Some(peer) = self.peers.get(&id) else { return false };
        replica.awaits_snapshot(id)
            && peer.snapshot.failures < SNAPSHOT_ATTEMPTS_MAX
            && (peer.snapshot.installs_until.is_none() || self.has_heard(id, SNAPSHOT_TIMEOUT, now))
    }

    /// The next entry for this peer, while it gets the entries that were appended during its snapshot.
    pub(in crate::consensus) fn first_in_tail(&self, id: NodeId) -> Option<Index> {
        Some(self.peers.get(&id)?.snapshot.tail?.stored.next())
    }
}

/// The pause before the next snapshot after this many consecutive failures.
pub fn snapshot_pause(failures: u32) -> Duration {
    let factor = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    SNAPSHOT_RETRY.saturating_mul(factor).min(SNAPSHOT_RETRY_MAX)
}
