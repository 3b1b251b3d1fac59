//! A leader's handling of the answers to its appends: which of them raft-rs gets, and in which form.

use raft::eraftpb::MessageType;
use raft::{ProgressState, StateRole};

use super::adapter::Consensus;
use super::inbound::{LABELS_FROM, raft_message};
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term};
use crate::codec::peer::AppendResult;

/// After so many answers a log counts as shorter than it was.
const DENIALS_MIN: u32 = 3;

impl Consensus {
    pub(super) fn handle_append_result(&mut self, from: NodeId, result: AppendResult) {
        let Some(raw) = &self.raw else { return };
        let me = self.config.id;
        if raw.raft.state != StateRole::Leader || result.term < self.term() {
            return;
        }
        if result.term > self.term() {
            self.step(raft_message(MessageType::MsgAppendResponse, from, me, result.term));
            return;
        }
        let is_member = raw.raft.prs().get(from.0).is_some();
        if self.handle_withdrawal(from, &result) {
            return;
        }
        if is_member && result.rejected == AppendResult::RECEIPT {
            return self.handle_receipt(from);
        }
        if is_member {
            self.handle_echo(from, &result);
        }
        if result.rejected >= LABELS_FROM {
            self.handle_label_answer(from, result.rejected, result.last_index);
            if self.has_bug(SeededBug::SteppedLabel) {
                let mut message = raft_message(MessageType::MsgAppendResponse, from, me, result.term);
                (message.index, message.reject) = (result.rejected, true);
                message.reject_hint = result.last_index.0;
                self.step(message);
            }
            return;
        }
        if is_member {
            self.handle_acknowledgement(from, result);
        }
    }

    /// A member has accepted or refused an append of this term.
    fn handle_acknowledgement(&mut self, from: NodeId, result: AppendResult) {
        let me = self.config.id;
        let unverified = !self.peers.handle_answer(from, &result) && !self.has_bug(SeededBug::NoHandshake);
        let uncapped = self.has_bug(SeededBug::UncappedMatch);
        if result.rejected > 0 {
            self.update_append_floor(Some(from));
        }
        let Some(raw) = &self.raw else { return };
        let (Some(progress), Some(leadership)) = (raw.raft.prs().get(from.0), &mut self.leadership) else {
            return;
        };
        // Nothing that was sent in this term can have been answered yet.
        let peer = leadership.peer(from);
        let Some(sent_to) = peer.sent_to else { return };
        peer.heard = Some(self.now);
        let mut message = raft_message(MessageType::MsgAppendResponse, from, me, result.term);
        let (matched, last) = (progress.matched, Index(raw.raft.raft_log.last_index()));
        let installs = progress.state == ProgressState::Snapshot;
        let stepped = if result.rejected == 0 && unverified {
            if installs && result.last_index.0 >= progress.pending_snapshot {
                self.assume_installed(from);
            }
            None
        } else if result.rejected > 0 && installs {
            if result.rejected == progress.pending_snapshot {
                self.report_snapshot_failed(from, false, "it answered that it could not install it");
            }
            None
        } else if result.rejected > 0 && result.rejected <= matched {
            // raft-rs would go back behind what is known to be stored.
            self.handle_denial(from, Index(matched), result.last_index);
            None
        } else if result.rejected > 0 {
            let hint = result.last_index.0.clamp(matched, last.0.max(matched));
            (message.index, message.reject, message.reject_hint) = (result.rejected, true, hint);
            Some(message)
        } else {
            message.index =
                if uncapped { result.last_index } else { result.last_index.min(last).min(sent_to) }.0;
            Some(message)
        };
        match stepped {
            Some(message) if message.reject => self.step(message),
            Some(message) => {
                self.step(message);
                self.note_success(from, Index(matched), installs);
            }
            None => self.note_active(from),
        }
        self.update_append_floor(None);
        self.release_heartbeat(from, result.term);
    }

    /// A peer does not have entries that it had acknowledged. Late answers look the same, but do not repeat.
    /// If they do, its directory was emptied or replaced by an old one. It is sent all that it lacks; what it
    /// had helped to commit stays committed.
    fn handle_denial(&mut self, from: NodeId, confirmed: Index, last: Index) {
        let Some(leadership) = &mut self.leadership else { return };
        let peer = leadership.peer(from);
        peer.denials += 1;
        if peer.denials < DENIALS_MIN || last >= confirmed {
            return;
        }
        peer.denials = 0;
        log::error!(
            "member with conflicting history: node {from} had confirmed the entries up to {confirmed} and has a log that ends with \
             {last}: its directory was emptied, or is an old copy. It gets them again, but it does not know how it has voted: a \
             node without its directory has to be removed and added under a new id"
        );
        self.call("denial", |raw| {
            if let Some(progress) = raw.raft.mut_prs().get_mut(from.0) {
                progress.matched = 0;
                progress.become_probe();
                progress.next_idx = last.0 + 1;
            }
        });
    }

    /// The peer is active.
    pub(super) fn note_active(&mut self, id: NodeId) {
        self.call("active", |raw| {
            if let Some(progress) = raw.raft.mut_prs().get_mut(id.0) {
                progress.recent_active = true;
            }
        });
    }

    /// Passes one answer per heartbeat to raft-rs. raft-rs sends again after each answer, and each message is
    /// answered.
    fn release_heartbeat(&mut self, from: NodeId, term: Term) {
        let due = self.leadership.as_mut().map(|leadership| &mut leadership.peer(from).heartbeat_due);
        if due.is_some_and(std::mem::take) {
            self.step(raft_message(MessageType::MsgHeartbeatResponse, from, self.config.id, term));
        }
    }
}
