//! Snapshots to peers that lag, and from a leader. Their data do not pass through this module.
//!
//! Out: raft-rs writes nothing more to a peer that was sent a snapshot, until the peer acknowledges its
//! index. A failure comes from the peer, from [`Consensus::handle_snapshot_sent`] or after a timeout. That
//! the data were written is no success.
//!
//! In, three steps: [`Consensus::handle_snapshot_offer`] for the head of the message, which changes nothing
//! yet; [`Consensus::handle_snapshot_received`] when all data are on disk beside what is in use: from here on
//! this node neither votes nor campaigns nor takes entries; and [`Consensus::handle_snapshot_installed`] when
//! the snapshot has taken the place of log and databases.

use std::time::Duration;

use raft::eraftpb::{Message as RaftMessage, MessageType, Snapshot};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};

use super::Effect;
use super::adapter::Consensus;
use super::inbound::{LABELS_FROM, TERMS_FROM, raft_message};
use super::log_view::{LogView, SnapshotPause};
use super::membership::{Ownership, Placed, RaftMembers};
use super::outbound::Translated;
use super::peer_progress::Tail;
use super::seeded_bugs::SeededBug;
use super::start::conf_state;
use crate::base::limits::{
    SNAPSHOT_INSTALL_BYTES_PER_SECOND, SNAPSHOT_RETRY, SNAPSHOT_RETRY_MAX, SNAPSHOT_TIMEOUT,
};
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::{AppendResult, InstallSnapshot, Message};

/// Snapshots in a row for which a promotion waits: meanwhile the members cannot be changed.
const HOPEFUL_ATTEMPTS: u32 = 3;

/// The decision on a snapshot whose head has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// Store its data, then call [`Consensus::handle_snapshot_received`].
    Take,
    /// Skip its data: it is of no use, and any answer was sent.
    Skip,
}

/// A snapshot on its way in.
#[derive(Debug)]
pub(super) struct PendingInstall {
    from: NodeId,
    term: Term,
    meta: SnapshotMeta,
    installing: bool,
    passed_by: Option<PassedBy>,
}

/// Another snapshot that arrived meanwhile: its sender, its term, and the last entry that it covers.
type PassedBy = (NodeId, Term, (Index, Term));

impl PendingInstall {
    /// Whether the snapshot is of use in this term. It ends with its leader's term, unless it is being
    /// installed.
    fn counts(&self, term: Term) -> bool {
        self.installing || self.term == term
    }
}

impl Consensus {
    pub(super) fn translate_snapshot(&mut self, message: &RaftMessage) -> Translated {
        let to = NodeId(message.to);
        let Some(leadership) = self.leadership.as_mut().filter(|it| it.term.0 == message.term) else {
            return Translated::Nothing;
        };
        let Some(meta) = self.raw.as_ref().and_then(|raw| raw.store().snapshot_meta().cloned()) else {
            return Translated::Nothing;
        };
        let peer = leadership.peer(to);
        peer.installs_until = None;
        // Its answer is no answer to an append, but counts as one.
        peer.note_sent(meta.index, meta.index);
        Translated::Message(Message::InstallSnapshot(InstallSnapshot {
            term: leadership.term,
            meta,
            configuration_bytes: Vec::new(),
            data_bytes: 0,
        }))
    }

    /// Sends the newest snapshot, if this message is still about that one, and this node leads.
    pub(super) fn send_snapshot(&mut self, to: NodeId, address: String, head: &InstallSnapshot) {
        let meta = self.raw.as_ref().and_then(|raw| raw.store().snapshot_meta().cloned());
        let leads = self.leadership.as_ref().is_some_and(|leadership| leadership.term == head.term);
        match meta.filter(|meta| leads && meta.index == head.meta.index) {
            Some(meta) => {
                self.effects.push_back(Effect::SendSnapshot { to, address, term: head.term, meta });
            }
            None => self.report_snapshot_failed(to, true, "there is a newer one"),
        }
    }

    /// The result of sending a snapshot to `to`: the number of bytes when all were written.
    pub fn handle_snapshot_sent(&mut self, to: NodeId, result: Result<u64, String>) {
        match result {
            Ok(bytes) => {
                // The peer has to write, read and check them.
                let installing = Duration::from_secs(bytes / SNAPSHOT_INSTALL_BYTES_PER_SECOND);
                let until = self.now.after(SNAPSHOT_TIMEOUT.saturating_add(installing));
                if let Some(leadership) = self.leadership.as_mut().filter(|it| it.known_peer(to).is_some()) {
                    leadership.peer(to).installs_until = Some(until);
                }
            }
            Err(text) => self.report_snapshot_failed(to, false, &text),
        }
    }

    /// The snapshot for `to` could not be read here. Another one may be sent as soon as there is one.
    pub fn handle_snapshot_unreadable(&mut self, to: NodeId, text: &str) {
        self.report_snapshot_failed(to, true, text);
    }

    /// The peer does not have its snapshot. The next one goes after a pause, which grows with each failure in
    /// a row.
    pub(super) fn report_snapshot_failed(&mut self, to: NodeId, unreadable: bool, text: &str) {
        let Some(leadership) = &mut self.leadership else { return };
        let peer = leadership.peer(to);
        peer.installs_until = None;
        peer.log_end.take_if(|end| *end == Index(0));
        peer.snapshot_failures = peer.snapshot_failures.saturating_add(1);
        let pause = snapshot_pause(peer.snapshot_failures);
        let paused = SnapshotPause { until: self.now.after(pause), unreadable };
        log::warn!(
            "node {to} did not get its snapshot, attempt {}: {text}; no other one for {} s",
            peer.snapshot_failures,
            pause.as_secs()
        );
        self.call("snapshot failed", |raw| {
            raw.mut_store().begin_pause(to, paused);
            raw.report_snapshot(to.0, SnapshotStatus::Failure);
        });
    }

    /// Ends the pauses for which `ends` returns true.
    pub(super) fn end_pauses(&mut self, ends: impl Fn(NodeId, SnapshotPause) -> bool) {
        if let Some(raw) = &mut self.raw {
            raw.mut_store().end_pauses(ends);
        }
    }

    /// A peer that had entries up to `before` has accepted an append. If it was `awaited` to install a snapshot, it may
    /// just have done so.
    pub(super) fn note_success(&mut self, from: NodeId, before: Index, awaited: bool) {
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        let last = Index(raw.raft.raft_log.last_index());
        let peer = leadership.peer(from);
        peer.denials = 0;
        // A heartbeat is accepted even with a full disk.
        let progress = raw.raft.prs().get(from.0);
        let Some(progress) = progress.filter(|progress| progress.matched > before.0) else { return };
        peer.snapshot_failures = 0;
        let stored = Index(progress.matched);
        let rest = Tail::new(stored, last, self.now);
        if awaited && progress.state != ProgressState::Snapshot {
            peer.tail = Some(rest);
        }
        peer.tail = match peer.tail {
            // More has come meanwhile. That stays for it as well, as long as it gains on the writers.
            Some(tail) if stored >= tail.last => (1..tail.count).contains(&rest.count).then_some(rest),
            tail => tail.map(|tail| Tail { stored, moved_at: self.now, ..tail }),
        };
        self.end_pauses(|id, _| id == from);
    }

    /// Gives up on peers that do not acknowledge their snapshot in time, or store nothing behind it.
    pub(super) fn check_snapshots_sent(&mut self) {
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        let mut late = Vec::new();
        for (&id, progress) in raw.raft.prs().iter() {
            let peer = leadership.peer(NodeId(id));
            // It may answer all the same, with a full disk for example.
            peer.tail.take_if(|tail| self.now.since(tail.moved_at) >= SNAPSHOT_TIMEOUT);
            if progress.state != ProgressState::Snapshot {
                peer.installs_until = None;
            } else if peer.installs_until.is_some_and(|until| until < self.now) {
                late.push(NodeId(id));
            }
        }
        late.sort_unstable();
        for id in late {
            self.report_snapshot_failed(
                id,
                false,
                "it has all data, and did not say in time that they are in place",
            );
        }
        let now = self.now;
        self.end_pauses(|_, paused| paused.until <= now);
        if let Some(raw) = &mut self.raw {
            raw.mut_store().end_shortage(now);
        }
    }

    /// The first index that a peer needs after it has installed its snapshot. The entries that were appended
    /// meanwhile must still be there, or the next snapshot would help as little.
    #[must_use]
    pub fn first_awaited(&self) -> Option<Index> {
        let keeps = !self.has_bug(SeededBug::ForgottenTail);
        let raw = self.raw.as_ref().filter(|raw| raw.raft.state == StateRole::Leader && keeps)?;
        let awaited = raw.raft.prs().iter().filter_map(|(&id, progress)| match progress.state {
            ProgressState::Snapshot => Some(Index(progress.pending_snapshot).next()),
            _ => self.tail_of(NodeId(id)).map(|tail| tail.stored.next()),
        });
        awaited.min()
    }

    /// A peer has answered: its log ends at `last`, or it has none while it installs a snapshot. If it has
    /// less afterwards than the snapshot that it was sent, it installed another leader's, and a C node
    /// ignored this one.
    pub(super) fn watch_installation(&mut self, from: NodeId, answer: &AppendResult) {
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        let Some(progress) = raw.raft.prs().get(from.0) else { return };
        let last = answer.last_index;
        if answer.term != leadership.term {
            return;
        }
        let peer = leadership.peer(from);
        if progress.state == ProgressState::Snapshot {
            // It may be sent nothing but labels, whose answers do not count elsewhere.
            peer.heard = Some(self.now);
        }
        if answer.rejected == 0 && last.0 == progress.matched && last > Index(0) {
            // It has accepted a heartbeat, as it does during an installation, too.
            return;
        }
        let before = peer.log_end.replace(last).filter(|before| *before != last);
        if progress.state != ProgressState::Snapshot || peer.installs_until.is_none() {
            return;
        }
        if before == Some(Index(0)) && last.0 < progress.pending_snapshot {
            self.report_snapshot_failed(from, false, "it was busy with that of another leader");
        } else if before.is_some() && answer.rejected > 0 && last.0 == progress.pending_snapshot {
            // Its acknowledgement was lost, and comes only once.
            self.assume_installed(from);
        }
    }

    /// Goes on behind the snapshot that this peer was sent. If it does not have that, the next append is refused.
    pub(super) fn assume_installed(&mut self, id: NodeId) {
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        let Some(progress) = raw.raft.prs().get(id.0) else { return };
        let last = Index(raw.raft.raft_log.last_index());
        leadership.peer(id).tail = Some(Tail::new(Index(progress.pending_snapshot), last, self.now));
        self.call("snapshot sent", |raw| raw.report_snapshot(id.0, SnapshotStatus::Finish));
    }

    /// Whether this peer still needs the snapshot that is being sent to it in this term.
    #[must_use]
    pub fn awaits_snapshot(&self, peer: NodeId, term: Term) -> bool {
        let leads = |raw: &&RawNode<LogView>| raw.raft.state == StateRole::Leader && raw.raft.term == term.0;
        let leads = self.raw.as_ref().filter(leads);
        let progress = leads.and_then(|raw| raw.raft.prs().get(peer.0));
        progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
    }

    /// Whether a snapshot is on its way to this peer, or the peer has it and still answers; not after many failures.
    pub(super) fn takes_snapshot(&self, id: NodeId) -> bool {
        let Some(peer) = self.leadership.as_ref().and_then(|it| it.known_peer(id)) else { return false };
        let answers = peer.heard.is_some_and(|heard| self.now.since(heard) < SNAPSHOT_TIMEOUT);
        self.awaits_snapshot(id, self.term())
            && peer.snapshot_failures < HOPEFUL_ATTEMPTS
            && (peer.installs_until.is_none() || answers)
    }

    /// The entries that were appended during this peer's snapshot, while it gets them.
    pub(super) fn tail_of(&self, id: NodeId) -> Option<Tail> {
        self.leadership.as_ref()?.known_peer(id)?.tail
    }

    /// Whether a heartbeat of `from`, after an entry that is not here, would be refused with the index of the
    /// snapshot that `from` is sending: a C leader takes that for a refusal of the snapshot.
    pub(super) fn is_ambiguous(&self, (from, term): (NodeId, Term), prev: Index) -> bool {
        self.intake
            .as_ref()
            .is_some_and(|intake| intake.from == from && intake.meta.index == prev && intake.counts(term))
    }

    /// While a snapshot could not be installed, entries from `next` on were removed from the log on disk.
    pub fn handle_tail_lost(&mut self, next: Index) {
        if next <= self.last_index() {
            self.persistence.abandon();
            self.restart_on_log_before(next, false);
        }
    }

    /// Whether a snapshot is being installed.
    #[must_use]
    pub fn is_installing(&self) -> bool {
        self.installing().is_some()
    }

    /// Index and term of the last entry in the snapshot that is being installed.
    pub(super) fn installing(&self) -> Option<(Index, Term)> {
        let intake = self.intake.as_ref().filter(|intake| intake.installing)?;
        Some((intake.meta.index, intake.meta.term))
    }

    /// The head of a snapshot has arrived; its data follow.
    pub fn handle_snapshot_offer(
        &mut self,
        from: NodeId,
        from_address: &str,
        head: InstallSnapshot,
        now: Time,
    ) -> Offer {
        self.now = self.now.max(now);
        if self.raw.is_none() || from == NodeId(0) || from == self.config.id {
            return Offer::Skip;
        }
        if head.term.0 >= TERMS_FROM || head.meta.index.0 >= LABELS_FROM / 2 {
            log::error!("snapshot of node {from} refused: index {} in term {}", head.meta.index, head.term);
            return Offer::Skip;
        }
        self.note_caller(from, from_address);
        if head.term < self.term() || head.term == Term(0) {
            self.refuse_append(from, head.meta.index.0);
            return Offer::Skip;
        }
        if head.meta.index == Index(0) || head.meta.term == Term(0) || head.meta.term > head.term {
            log::error!(
                "snapshot of node {from} refused: index {}, term {}",
                head.meta.index,
                head.meta.term
            );
            return Offer::Skip;
        }
        if !self.accepts_leader(from, head.term) {
            return Offer::Skip;
        }
        self.follow(from, head.term);
        self.handle_other_leader();
        let place = (head.meta.index, head.meta.term);
        if let Some(intake) = self.intake.as_mut().filter(|intake| intake.counts(head.term)) {
            intake.passed_by = Some((from, head.term, place));
            return Offer::Skip;
        }
        if self.declines(from, place) {
            return Offer::Skip;
        }
        let meta = head.meta;
        self.intake =
            Some(PendingInstall { from, term: head.term, meta, installing: false, passed_by: None });
        Offer::Take
    }

    /// Whether there is no room for the snapshot, or no need. The leader is told: it would wait for as long as a
    /// snapshot of that size may take.
    fn declines(&mut self, from: NodeId, place: (Index, Term)) -> bool {
        if self.disk_full.is_some() {
            self.refuse_append(from, place.0.0);
            return true;
        }
        self.covers(from, place)
    }

    /// Whether the log holds all that the snapshot does; then the leader gets an acknowledgement. Where
    /// another committed entry conflicts with it, the snapshot is of no use either, and the conflict is
    /// logged.
    fn covers(&mut self, from: NodeId, (index, term): (Index, Term)) -> bool {
        let Some(raw) = &self.raw else { return false };
        let log = &raw.raft.raft_log;
        let committed = index.0 <= log.committed;
        let covered = committed || log.match_term(index.0, term.0);
        let ours = self.term_at(index).unwrap_or(term);
        if committed && ours != term {
            self.log_conflict(from, self.term(), (index, term, ours));
        } else if covered {
            let me = self.config.id;
            let mut message = raft_message(MessageType::MsgAppendResponse, me, from, self.term());
            message.index = index.0;
            self.answer(message);
        }
        covered
    }

    /// All data of the snapshot are stored, beside the databases in use. Returns whether to install it now.
    /// Then only term and vote may be made durable before [`Consensus::handle_snapshot_installed`].
    pub fn handle_snapshot_received(&mut self) -> bool {
        let (Some(raw), Some(intake)) = (&self.raw, &self.intake) else { return false };
        let (from, meta) = (intake.from, (intake.meta.index, intake.meta.term));
        let (state, term) = (raw.raft.state, intake.term);
        let follows = matches!(state, StateRole::Follower | StateRole::PreCandidate) && self.term() == term;
        if !follows || self.declines(from, meta) {
            self.end_intake();
            return false;
        }
        if state == StateRole::PreCandidate {
            // It has missed heartbeats, and cannot be elected without the entries of this snapshot.
            self.follow(NodeId(0), term);
        }
        if let Some(intake) = &mut self.intake {
            intake.installing = true;
        }
        true
    }

    /// The data did not arrive completely. The leader tries again.
    pub fn handle_snapshot_broken_off(&mut self) {
        if !self.is_installing() {
            self.end_intake();
        }
    }

    fn end_intake(&mut self) {
        if let Some(intake) = self.intake.take() {
            self.answer_passed_by(intake.passed_by);
        }
    }

    /// Answers the sender of another snapshot that arrived meanwhile: otherwise it would send again only
    /// after a timeout.
    fn answer_passed_by(&mut self, passed_by: Option<PassedBy>) {
        if let Some((from, term, place)) = passed_by
            && term == self.term()
            && !self.covers(from, place)
        {
            self.refuse_append(from, place.0.0);
        }
    }

    /// The snapshot is installed, or that failed and everything is as it was.
    pub fn handle_snapshot_installed(&mut self, result: Result<(), String>) {
        if !self.is_installing() {
            return;
        }
        let Some(PendingInstall { from, term, meta, passed_by, .. }) = self.intake.take() else { return };
        let index = meta.index;
        if let Err(text) = &result {
            log::error!("snapshot at {index} not installed: {text}");
        } else if !self.replace_log(meta) {
            self.fail(&format!("snapshot at {index} has replaced a log that does not match it"));
            return;
        }
        // After a change of term the answer would mean something else.
        if self.term() == term {
            let mut message = raft_message(MessageType::MsgAppendResponse, self.config.id, from, term);
            (message.index, message.reject) = (index.0, result.is_err());
            self.answer(message);
        }
        self.answer_passed_by(passed_by);
    }

    fn replace_log(&mut self, meta: SnapshotMeta) -> bool {
        let index = meta.index;
        // raft-rs ignores a snapshot without this node, as it is for one that is being promoted.
        let members = RaftMembers::of(&meta.configuration, Some(self.config.id), None);
        // Before raft 0.17 a snapshot carried the newest configuration, even one of an entry behind it: that
        // entry comes again.
        let placed_at = meta.configuration_index.min(index);
        let placed = Placed { configuration: meta.configuration.clone(), index: placed_at };
        let members = conf_state(&members);
        let replaced = self.call("install", |raw| {
            let mut snapshot = Snapshot::default();
            let metadata = snapshot.mut_metadata();
            (metadata.index, metadata.term) = (index.0, meta.term.0);
            metadata.set_conf_state(members.clone());
            raw.mut_store().set_snapshot(meta, members);
            raw.raft.restore(snapshot)
        });
        if replaced == Some(true) {
            self.membership = Ownership::new(placed.clone(), placed);
            (self.handed_out, self.applied) = (index, index);
            self.persistence.lost_from = None;
            self.sync_members();
        }
        replaced == Some(true)
    }
}

/// The pause after so many failures in a row.
#[must_use]
pub fn snapshot_pause(failures: u32) -> Duration {
    let factor = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    SNAPSHOT_RETRY.saturating_mul(factor).min(SNAPSHOT_RETRY_MAX)
}
