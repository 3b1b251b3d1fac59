//! A leader's handling of the answers to its appends: which of them raft-rs gets, and in which form.

use raft::ProgressState;
use raft::eraftpb::MessageType;

use super::Leadership;
use crate::base::{Index, NodeId, Time};
use crate::codec::peer::{AppendResult, LeaseRequest};
use crate::consensus::addresses::Addresses;
use crate::consensus::inbound::READ_PROBES_FROM;
use crate::consensus::lease::read_echo;
use crate::consensus::replica::{RaftReplica, raft_message};
use crate::consensus::{Effect, SeededBug};

/// The number of consecutive rejections after which a peer is assumed to have lost acknowledged entries.
const DENIALS_MIN: u32 = 3;

impl Leadership {
    /// A peer has answered in this term. `applied` is this node's applied index.
    pub(in crate::consensus) fn handle_append_result(
        &mut self,
        replica: &mut RaftReplica,
        addresses: &Addresses,
        (from, result): (NodeId, AppendResult),
        applied: Index,
        now: Time,
    ) -> Option<Effect> {
        self.watch_installation(replica, from, &result, now);
        let is_member = replica.raw()?.raft.prs().get(from.0).is_some();

        if let Some(tag) = result.echo().filter(|tag| tag.request() == LeaseRequest::Withdraw) {
            // Without a confirmation the peer waits until its promise has ended.
            if !self.may_release(replica) {
                return None;
            }
            let address = addresses.of_caller(from)?.clone();
            return Some(Effect::Send {
                to: from,
                address,
                message: self.handle_withdrawal(replica, tag, now),
            });
        }

        // A receipt only keeps this leader from stepping down. Its sender's disk may hang, so it must not
        // count as replication.
        if is_member && result.rejected == AppendResult::RECEIPT {
            self.peer(from).evidence.handle_receipt(result.awaits_disk(), now);
            replica.note_active(from);
            return None;
        }

        if is_member && let Some((done, sent)) = read_echo(replica, &result, now) {
            self.known.handle_echo(from, done, sent);
            self.grants.handle_round_trip(from, now.since(sent));
        }
        // A probe's index is in no log. raft-rs would take its rejection for a mismatch, and send entries
        // again.
        if result.rejected >= READ_PROBES_FROM {
            let ready = self.handle_probe_answer(replica, from, &result, applied, now);
            if replica.has_bug(SeededBug::SteppedLabel) {
                let mut message =
                    raft_message(MessageType::MsgAppendResponse, from, replica.id(), result.term);
                message.index = result.rejected;
                message.reject = true;
                message.reject_hint = result.last_index.0;
                replica.step(message);
            }
            return ready;
        }

        if is_member {
            self.handle_acknowledgement(replica, from, result, now);
        }
        None
    }

    /// A peer has answered a read-index probe. Returns the reads that are ready now.
    fn handle_probe_answer(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        result: &AppendResult,
        applied: Index,
        now: Time,
    ) -> Option<Effect> {
        let Some(seq) = self.rounds.handle_answer(replica, from, result.rejected) else {
            log::debug!("read-index probe {} of node {from} is not from this leadership", result.rejected);
            return None;
        };
        replica.note_active(from);
        self.known.handle_probe_answer(from, seq, result.last_index);
        self.rounds.poll_ready(replica, applied, now)
    }

    /// A member has accepted or refused an append of this term.
    fn handle_acknowledgement(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        result: AppendResult,
        now: Time,
    ) {
        let unverified = !self.known.handle_answer(from, &result) && !replica.has_bug(SeededBug::NoHandshake);
        let uncapped = replica.has_bug(SeededBug::UncappedMatch);
        // raft-rs answers a rejection with a new append at once. For a C node, that must already reach this
        // term.
        if result.rejected > 0 {
            self.update_append_floor(replica, Some(from));
        }

        let Some(progress) = replica.progress(from) else { return };
        // If nothing was sent in this term, the response cannot belong to it.
        let peer = self.peer(from);
        let Some(sent_to) = peer.sent_to else { return };
        peer.evidence.handle_answer(now);

        let mut message = raft_message(MessageType::MsgAppendResponse, from, replica.id(), result.term);
        let matched = progress.matched;
        let last = replica.last_index();
        let installs = progress.state == ProgressState::Snapshot;
        let stepped = if result.rejected == 0 && unverified {
            // Before its handshake, a peer may be acknowledging an earlier leader's entries. Counting that
            // could commit an entry that no majority has.
            if installs && result.last_index.0 >= progress.pending_snapshot {
                self.assume_installed(replica, from, now);
            }
            None
        } else if result.rejected > 0 && installs {
            // Appends from before the snapshot are rejected too, and must not abort its transfer.
            if result.rejected == progress.pending_snapshot && !self.is_before_fence(replica, from) {
                self.report_snapshot_failed(
                    replica,
                    from,
                    false,
                    "it answered that it could not install it",
                    now,
                );
            }
            None
        } else if result.rejected > 0 && result.rejected <= matched {
            // Do not pass this on: raft-rs would back up beyond what the peer is known to have stored.
            self.handle_denial(replica, from, Index(matched), result.last_index);
            None
        } else if result.rejected > 0 {
            // The peer names the end of its own log, which may be outdated or beyond this one.
            let hint = result.last_index.0.clamp(matched, last.0.max(matched));
            message.index = result.rejected;
            message.reject = true;
            message.reject_hint = hint;
            Some(message)
        } else {
            // A C node acknowledges the end of its whole log. Beyond what was sent in this term, that may be
            // another leader's entries, which must not help to commit this one's.
            message.index =
                if uncapped { result.last_index } else { result.last_index.min(last).min(sent_to) }.0;
            Some(message)
        };

        match stepped {
            Some(message) if message.reject => replica.step(message),
            Some(message) => {
                replica.step(message);
                self.note_success(replica, from, Index(matched), installs, now);
            }
            None => replica.note_active(from),
        }
        self.update_append_floor(replica, None);

        // Pass on only one response per heartbeat. raft-rs sends a message for each, which would cause an endless
        // exchange.
        if std::mem::take(&mut self.peer(from).heartbeat_due) {
            replica.step(raft_message(MessageType::MsgHeartbeatResponse, from, replica.id(), result.term));
        }
    }

    /// A peer lacks entries that it had acknowledged. A delayed response looks the same, but does not repeat. If this
    /// repeats and the peer's log is shorter, its directory was emptied or replaced by an old copy, and it is sent
    /// everything that it lacks. Entries that it helped to commit stay committed.
    fn handle_denial(&mut self, replica: &mut RaftReplica, from: NodeId, confirmed: Index, last: Index) {
        let peer = self.peer(from);
        peer.denials += 1;
        if peer.denials < DENIALS_MIN {
            return;
        }
        peer.denials = 0;
        if last >= confirmed {
            if self.known.is_c_node(from) {
                probe_from_end(replica, from, last);
            }
            return;
        }
        log::error!(
            "member with conflicting history: node {from} had confirmed the entries up to {confirmed} and no longer has them \
             all: its directory was emptied, or is an old copy. It gets them again, but it does not know how it has voted: a \
             node without its directory has to be removed and added under a new id"
        );
        replica.call("denial", |raw| {
            if let Some(progress) = raw.raft.mut_prs().get_mut(from.0) {
                progress.matched = 0;
                progress.become_probe();
                progress.next_idx = last.0 + 1;
            }
        });
    }

    /// Sets the lowest index at which appends may end (see `partial_appends`). raft-rs does not tell the log which peer
    /// an append is for, so while one peer cannot take partial appends, none gets them. `refusing` is a peer whose
    /// rejection raft-rs is about to receive.
    fn update_append_floor(&self, replica: &mut RaftReplica, refusing: Option<NodeId>) {
        let anywhere = replica.has_bug(SeededBug::ShortAppends);
        let Some(raw) = replica.raw() else { return };
        let first = self.first.0;
        let whole = raw.raft.prs().iter().any(|(&id, it)| {
            // An old C node has `matched == 0` until its handshake, even if it is up to date.
            let lags = it.matched > 0 || it.next_idx < first || refusing == Some(NodeId(id));
            it.matched < first && lags && self.known.is_c_node(NodeId(id))
        });
        if let Some(log) = replica.log_mut() {
            log.set_append_floor(if whole && !anywhere { self.first } else { Index(0) });
        }
    }
}

/// A C node rejects appends that follow an entry which it has compacted. If its later acknowledgements were lost,
/// raft-rs would probe that entry for ever. The new probe counts only if the peer accepts it.
fn probe_from_end(replica: &mut RaftReplica, id: NodeId, peer_last: Index) {
    let next = peer_last.min(replica.last_index()).0 + 1;
    replica.call("probe from the end", |raw| {
        if let Some(progress) = raw.raft.mut_prs().get_mut(id.0)
            && progress.state == ProgressState::Probe
            && progress.next_idx == progress.matched + 1
        {
            progress.next_idx = next;
            progress.resume();
        }
    });
}
