//! Events of the network: messages, connections and snapshots of peers.

use raft::eraftpb::MessageType;

use super::Consensus;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::{AppendEntries, AppendResult, InstallSnapshot, Message, ReadLeaseRequest};
use crate::consensus::disk_stall::Receipt;
use crate::consensus::divergence::Decision;
use crate::consensus::inbound::{INVALID_TERMS_FROM, READ_PROBES_FROM};
use crate::consensus::leader::Standing;
use crate::consensus::lineage::Verdict;
use crate::consensus::outbound::OutboundMessage;
use crate::consensus::partial_appends::commit_for;
use crate::consensus::replica::raft_message;
use crate::consensus::{Effect, LeaderLoss, Offer, Probed, SeededBug, common_prefix, recovery};

impl Consensus {
    /// A message arrived from the peer that connected as `from`, at `from_address`.
    pub fn handle_peer(&mut self, from: NodeId, from_address: &str, message: Message, now: Time) {
        let now = self.clock.advance(now);
        if !self.listens_to(from) {
            return;
        }
        if message.term().0 >= INVALID_TERMS_FROM {
            log::error!(
                "message of node {from} refused: expected a term below {INVALID_TERMS_FROM}, found {}",
                message.term()
            );
            return;
        }

        if self.has_disposable_log() {
            if matches!(message, Message::AppendEntries(_)) {
                self.dispose_of_log(from);
            }
            return;
        }

        self.addresses.note_caller(from, from_address);
        match message {
            Message::AppendEntries(append) => self.handle_append(from, append, now),
            Message::AppendResult(result) => {
                self.handle_append_result(from, result, now);
                self.advance_transfer();
            }
            // Raft compares only terms and indexes, by which a log of another history could win and replace
            // committed writes.
            Message::RequestVote(_) if self.term_of_other_history(from).is_some() => {}
            Message::RequestVote(request) => {
                let installing = self.is_installing();
                let probe =
                    self.elections.handle_vote_request(&mut self.replica, from, request, installing, now);
                self.effects.extend(probe);
            }
            Message::VoteResult(result) => {
                self.elections.handle_vote_result(&mut self.replica, from, result, now)
            }
            Message::TimeoutNow(request) => {
                let settled = self.is_settled();
                self.elections.handle_timeout_now(&mut self.replica, from, request, settled, now);
            }
            Message::InstallSnapshot(_) => log::warn!("a snapshot of node {from} arrived without its data"),
        }

        self.observe_replica();
        self.role.check_other_leader(&self.replica);
        self.check_promotion();
    }

    fn listens_to(&self, from: NodeId) -> bool {
        self.replica.is_running() && from != NodeId(0) && from != self.replica.id()
    }

    fn handle_append(&mut self, from: NodeId, append: AppendEntries, now: Time) {
        self.follower.lineage_mut().note_leader(from, &append);
        if !self.continues_history(from, &append, now)
            || !self.follower.admit_append(&mut self.replica, from, &append, self.application.applied(), now)
        {
            return;
        }
        self.commits.handle_append(&append, now);
        let is_this_library =
            append.summary.is_some() || append.tag.is_some_and(|it| it.is_of(from, append.term));
        let features = self.elections.handle_append(&self.replica, from, &append, now);
        match self.follower.lineage_mut().handle_append(&self.replica, from, &append, now) {
            Verdict::Take(effect) => self.effects.extend(effect),
            Verdict::Wait(effect) => {
                self.replica.follow(from, append.term);
                return self.emit(effect);
            }
        }
        let durable = self.persistence.durable_term();
        let answer = (self.replica).answering_with(features, |replica| {
            self.follower.take_append(replica, from, append, features, durable)
        });
        self.send(answer);
        // Before the term is durable, a receipt would only wait with the answer. A C leader cannot be told of a hang.
        let unstored = self.unstored();
        if durable == Some(self.term())
            && (is_this_library || unstored.oldest_ticket.is_some())
            && let Some(receipt) = self.stalls.take_receipt(&self.replica, unstored, is_this_library)
            && !self.has_bug(SeededBug::SilentWhileStoring)
        {
            if is_this_library || self.has_bug(SeededBug::ReceiptsAsRejections) {
                let features = match receipt {
                    Receipt::Progress => AppendResult::EXACT,
                    Receipt::Waiting => AppendResult::AWAITS_DISK,
                };
                return self.send_receipt(from, features);
            }
            // A C leader would read a receipt as a rejection, and send all unacknowledged entries again. An
            // acknowledgement of nothing only counts as contact there.
            let features = Some(AppendResult::EXACT);
            let result = AppendResult { term: self.term(), rejected: 0, last_index: Index(0), features };
            self.send([OutboundMessage { to: from, message: Message::AppendResult(result) }]);
        }
    }

    /// Returns whether an append may continue this node's history, and acts on one that does not.
    fn continues_history(&mut self, from: NodeId, append: &AppendEntries, now: Time) -> bool {
        let on_history = self.follower.compare_history(&self.replica, from, append, now);
        if !self.act_on(on_history, from, append) {
            return false;
        }
        let on_write = self.follower.compare_write(&self.replica, from, append);
        if !self.act_on(on_write, from, append) {
            return false;
        }
        let on_voters = self.follower.compare_voters(&self.replica, from, append);
        self.act_on(on_voters, from, append)
    }

    /// Returns whether to go on with the append.
    fn act_on(&mut self, decision: Decision, from: NodeId, append: &AppendEntries) -> bool {
        match decision {
            Decision::Accept => return true,
            Decision::Ignore => {}
            Decision::AskAfter(last_index) => {
                // Not this node's term: a higher one would depose a working leader.
                let term = append.term;
                let rejected = append.prev_index.0;
                let features = Some(AppendResult::EXACT);
                let message = Message::AppendResult(AppendResult { term, rejected, last_index, features });
                self.send([OutboundMessage { to: from, message }]);
            }
            Decision::FollowAfter(index) => {
                if index < self.last_index() {
                    // raft-rs must not see the append while the differing entries remain: it would keep those
                    // whose index and term match. The leader sends it again.
                    if !self.rewind(index) {
                        return false;
                    }
                    log::warn!(
                        "node {from} has all writes of this node, which drops its entries after {index}"
                    );
                }
                self.follower.divergence_mut().handle_joined((from, append.term));
                return true;
            }
            Decision::Rewind(index) => {
                if self.rewind(index) {
                    log::warn!(
                        "this directory is an old copy, in which this node is the only voter: it follows node {from}, which leads term {}",
                        append.term
                    );
                }
            }
            Decision::GiveUp(reason) => {
                // Unless the reason is stored, a restart would bring the abandoned history back into service.
                self.effects.push_back(Effect::Diverged { reason: reason.clone() });
                self.give_up_history(&reason);
            }
        }
        false
    }

    /// Makes this node unavailable, for the reason of an [`Effect::Diverged`].
    pub(super) fn give_up_history(&mut self, reason: &str) {
        self.follower.divergence_mut().handle_given_up(reason);
        self.fail(&format!(
            "its history has diverged from the cluster's: {reason}. A machine was rolled back or cloned. Export what you \
             need from this directory, then replace the node"
        ));
    }

    /// Why this node has given up its history, if it has.
    pub fn divergence(&self) -> Option<&str> {
        self.follower.divergence().given_up()
    }

    /// Describes a leader of another history that this node hears and ignores.
    pub fn other_leader(&self, now: Time) -> Option<String> {
        let ignored = self.follower.divergence().other_leader(&self.replica, now);
        ignored.or_else(|| self.follower.conflicting_leader(&self.replica))
    }

    /// This node if it leads, or the leader that it has heard within an election timeout.
    pub fn active_leader(&self) -> Option<NodeId> {
        self.replica.active_leader()
    }

    /// The last entry that is not known to be a barrier.
    pub fn last_before_barriers(&self) -> Index {
        common_prefix::last_before_barriers(&self.replica)
    }

    /// Whether the log shows a recovery, or former voters that may still be running.
    pub fn has_former_cluster(&self) -> bool {
        self.replica.configurations().had_several_voters() || self.term() >= recovery::first_term(Term(0))
    }

    fn term_of_other_history(&self, id: NodeId) -> Option<Term> {
        self.follower.divergence().proof_against(&self.replica, id, self.clock.now()).map(|(term, _)| term)
    }

    fn handle_append_result(&mut self, from: NodeId, result: AppendResult, now: Time) {
        let Some(leadership) = self.leader.current_mut().filter(|it| it.term() <= result.term) else {
            return;
        };
        let effect = if result.term > leadership.term() {
            self.replica.step(raft_message(
                MessageType::MsgAppendResponse,
                from,
                self.replica.id(),
                result.term,
            ));
            None
        } else if let Some(request) = ReadLeaseRequest::of(&result) {
            return self.handle_lease_request(from, request, now);
        } else {
            let applied = self.application.applied();
            leadership.handle_append_result(&mut self.replica, &self.addresses, (from, result), applied, now)
        };
        self.emit(effect);
    }

    /// Part of a long append of `term` has arrived from the peer that connected as `from`, at `from_address`. This
    /// counts as contact with the leader, which is sent a receipt.
    pub fn handle_append_arriving(&mut self, from: NodeId, from_address: &str, term: Term, now: Time) {
        self.note_time(now);
        if !(self.term().0.max(1)..INVALID_TERMS_FROM).contains(&term.0)
            || self.has_disposable_log()
            || !self.may_follow_before_comparison(from, term)
            || !self.follower.accepts_leader(&mut self.replica, from, term)
        {
            return;
        }
        self.addresses.note_caller(from, from_address);
        self.elections.handle_leader_heard();
        self.replica.follow(from, term);
        self.send_receipt(from, AppendResult::EXACT);
        self.role.check_other_leader(&self.replica);
    }

    /// Tells the leader that this node follows it, and acknowledges no entry.
    fn send_receipt(&mut self, leader: NodeId, features: u64) {
        let receipt = AppendResult::RECEIPT;
        let durable = self.persistence.durable_term();
        let answer = self.follower.answer_read_probe(&mut self.replica, leader, receipt, features, durable);
        self.send(answer);
    }

    /// Whether to follow a leader before its append has been compared with this log. A working leader is replaced only
    /// after the comparison.
    fn may_follow_before_comparison(&self, from: NodeId, term: Term) -> bool {
        self.term_of_other_history(from) != Some(term)
            && (self.last_index() <= Index(1)
                || self.replica.active_leader().is_none_or(|leader| leader == from))
    }

    /// Observes the replica, and queues these messages with their addresses.
    pub(super) fn send(&mut self, outgoing: impl IntoIterator<Item = OutboundMessage>) {
        self.observe_replica();
        for OutboundMessage { to, mut message } in outgoing {
            // The append may have been queued. Drop it if its leadership has ended, and otherwise update its commit
            // index.
            if let Message::AppendEntries(append) = &mut message
                && self.replica.is_running()
            {
                if self.leader.current().is_none_or(|leadership| leadership.term() != append.term) {
                    continue;
                }
                append.commit = commit_for(append, self.replica.commit_index());
            }

            let Some(address) = self.addresses.of_receiver(self.replica.configuration(), to, &message) else {
                log::debug!("a message to node {to} has no address");
                continue;
            };
            match (message, self.leader.current_mut()) {
                (Message::InstallSnapshot(head), Some(leadership)) => {
                    let now = self.clock.now();
                    self.effects.extend(leadership.send_snapshot(
                        &mut self.replica,
                        (to, address),
                        &head,
                        now,
                    ));
                }
                (Message::InstallSnapshot(_), None) => {}
                (message, _) => self.effects.push_back(Effect::Send { to, address, message }),
            }
        }
    }

    /// A message to this peer was probably lost, so raft-rs has to probe the peer's log.
    pub fn handle_send_failed(&mut self, to: NodeId) {
        if let Some(leadership) = self.leader.current_mut() {
            leadership.handle_append_lost(to);
        }
        self.replica.report_unreachable(to);
    }

    /// Node `id` has connected. Its handshake on another connection does not count for this one.
    pub fn handle_peer_connected(&mut self, id: NodeId) {
        if self.replica.progress(id).is_none() {
            return;
        }
        if let Some(leadership) = self.leader.current_mut() {
            leadership.handle_connected(id);
        }
        // The node may have been unreachable when its snapshot failed.
        self.replica.end_snapshot_pauses(|peer, pause| peer == id && !pause.unreadable);
    }

    /// A connection that this peer had opened has ended.
    pub fn handle_peer_closed(&mut self, id: NodeId, now: Time) {
        let now = self.clock.advance(now);
        let Some((_, address)) = self.leader_and_address().filter(|(leader, _)| *leader == id) else {
            return;
        };
        let address = address.to_owned();
        self.elections.handle_leader_closed(&self.replica, (id, address), now);
    }

    /// After an election: how the last leadership has ended. `None` for the only voter.
    pub fn take_leader_loss(&mut self) -> Option<LeaderLoss> {
        let loss = self.elections.take_loss();
        if self.is_only_voter() { None } else { Some(loss) }
    }

    /// The [`Effect::ProbeLeader`] with this number has ended.
    pub fn handle_probed(&mut self, probe: u64, found: Probed, now: Time) {
        let now = self.clock.advance(now);
        let leader = self.leader();
        let installing = self.is_installing();
        self.elections.handle_probed(&mut self.replica, (probe, found), leader, installing, now);
        self.observe_replica();
    }

    /// This node, and, if it leads, the members that have answered within an election timeout.
    pub fn in_contact(&self) -> impl Iterator<Item = NodeId> {
        let leadership = self.leader.current();
        let now = self.clock.now();
        let ids = self.configuration().servers.iter().map(|server| server.id);
        ids.filter(move |&id| {
            id == self.replica.id() || leadership.is_some_and(|it| it.is_in_contact(&self.replica, id, now))
        })
    }

    /// Those of [`Self::in_contact`] that store entries. Only they should get a vote or the leadership.
    pub fn replicating(&self) -> impl Iterator<Item = NodeId> {
        let leadership = self.leader.current();
        self.in_contact().filter(move |&id| {
            id == self.replica.id()
                || leadership
                    .is_some_and(|it| it.standing(&self.replica, id, self.clock.now()) > Standing::Slow)
        })
    }

    /// The last entry that a member has confirmed to this node as its leader.
    pub fn stored_by(&self, id: NodeId) -> Index {
        self.replica.stored_by(id)
    }

    /// Whether this node leads, and cannot commit because voters that answer do not store its entries.
    pub fn lacks_storing_majority(&self) -> bool {
        self.leader.current().is_some_and(|it| it.lacks_storing_majority(&self.replica, self.clock.now()))
    }

    /// The result of sending a snapshot to `to`: the number of bytes when all were written.
    pub fn handle_snapshot_sent(&mut self, to: NodeId, result: Result<u64, String>) {
        let Some(leadership) = self.leader.current_mut() else { return };
        let now = self.clock.now();
        match result {
            Ok(bytes) => leadership.handle_snapshot_written(to, bytes, now),
            Err(text) => leadership.report_snapshot_failed(&mut self.replica, to, false, &text, now),
        }
    }

    /// The snapshot for `to` could not be read here. Another one may be sent as soon as there is one.
    pub fn handle_snapshot_unreadable(&mut self, to: NodeId, text: &str) {
        if let Some(leadership) = self.leader.current_mut() {
            leadership.report_snapshot_failed(&mut self.replica, to, true, text, self.clock.now());
        }
    }

    /// The first index that any peer will need after installing its snapshot. Entries from there on must not be
    /// compacted, or the peer would need one snapshot after another.
    pub fn first_awaited(&self) -> Option<Index> {
        self.leader.current()?.first_awaited(&self.replica)
    }

    /// Whether this peer still needs the snapshot that is being sent to it in this term.
    pub fn awaits_snapshot(&self, peer: NodeId, term: Term) -> bool {
        self.replica.term() == term && self.replica.awaits_snapshot(peer)
    }

    /// The head of a snapshot has arrived; its data follow.
    pub fn handle_snapshot_offer(
        &mut self,
        from: NodeId,
        from_address: &str,
        head: InstallSnapshot,
        now: Time,
    ) -> Offer {
        self.note_time(now);
        if self.listens_to(from) && self.has_disposable_log() {
            self.dispose_of_log(from);
            return Offer::Skip;
        }
        if !self.listens_to(from)
            || !self.follower.divergence_mut().admit_snapshot(
                &self.replica,
                (from, head.term),
                self.clock.now(),
            )
        {
            return Offer::Skip;
        }
        // Such a term would prevent elections, and such a log could grow into the indexes of read-index
        // probes.
        if head.term.0 >= INVALID_TERMS_FROM || head.meta.index.0 >= READ_PROBES_FROM / 2 {
            log::error!("snapshot of node {from} refused: index {} in term {}", head.meta.index, head.term);
            return Offer::Skip;
        }

        self.addresses.note_caller(from, from_address);
        let admitted = self.follower.admit_snapshot(&mut self.replica, from, &head);
        self.observe_replica();
        if !admitted {
            return Offer::Skip;
        }

        self.role.check_other_leader(&self.replica);
        let disk_full = self.role.is_disk_full();
        let (offer, effect) =
            self.follower.handle_snapshot_offer(&mut self.replica, from, head, disk_full, self.clock.now());
        self.effects.extend(effect);
        offer
    }

    /// The whole snapshot has been stored next to the live databases. Returns whether to install it now. If so, nothing
    /// but the term and vote may be persisted before [`Consensus::handle_snapshot_installed`].
    pub fn handle_snapshot_received(&mut self) -> bool {
        self.follower.handle_snapshot_received(&mut self.replica, self.role.is_disk_full())
    }

    /// The data did not arrive completely. The leader tries again.
    pub fn handle_snapshot_broken_off(&mut self) {
        self.follower.handle_snapshot_broken_off(&mut self.replica);
    }
}
