//! Requests of the caller: proposals, reads, changes of members, transfers and the stop.

use super::Consensus;
use crate::base::{EntryKind, Index, NodeId, Payload, Role, Term, Time, limits};
use crate::codec::client::pages::Witness;
use crate::codec::membership::{Configuration, Server};
use crate::codec::moves::Moves;
use crate::codec::peer::{ReadLeaseRequest, TakesParts};
use crate::consensus::inbound::READ_PROBES_FROM;
use crate::consensus::log_view::barrier;
use crate::consensus::membership::{self, ChangeError, Placed, voters_changed};
use crate::consensus::membership_change::choose_successor;
use crate::consensus::{Change, ConsensusError, Effect, ReadIndexId, ReadLease, SeededBug, Started};

impl Consensus {
    /// Appends an entry to this node's log. The entry is committed when an [`Effect::Apply`] holds one with
    /// this index *and* term.
    ///
    /// # Errors
    /// If the proposal is refused, nothing is appended.
    ///
    /// # Panics
    /// When the payload is empty or not a multiple of 8 bytes long (peers cut entries at such boundaries), or
    /// when `kind` is a configuration, which only [`Consensus::propose_change`] may append.
    pub fn propose(&mut self, kind: EntryKind, payload: Payload) -> Result<(Index, Term), ConsensusError> {
        assert!(kind != EntryKind::Change, "proposal: expected a command or barrier, found a configuration");
        self.may_propose()?;
        if !self.is_only_voter() && !self.replica.fits_backlog(payload.len()) {
            if payload.len() as u64 > limits::BACKLOG_BYTES_MAX {
                // The transaction was accepted while this node was the only voter, and is too large to replicate.
                // Stepping down discards it.
                self.step_down();
                return Err(ConsensusError::NotLeader);
            }
            return Err(ConsensusError::Backlog);
        }
        self.replica.append(kind, payload)
    }

    /// A peer has connected, and has said which transactions it takes in parts.
    pub fn handle_takes_parts(&mut self, id: NodeId, takes: TakesParts) {
        self.replica.handle_takes_parts(id, takes);
    }

    /// The follower that takes the fewest transactions in parts, if that is known of any.
    pub fn least_part_taker(&self) -> Option<(TakesParts, NodeId)> {
        self.replica.part_takers().least(self.configuration(), self.changes.promoted())
    }

    /// The bytes of pages that one entry may have. For the only voter, this can exceed the size of a message.
    pub fn entry_bytes_max(&self) -> u64 {
        if self.is_only_voter() {
            limits::TRANSACTION_BYTES_MAX
        } else {
            limits::REPLICATED_TRANSACTION_BYTES_MAX
        }
    }

    pub(super) fn may_propose(&self) -> Result<(), ConsensusError> {
        if !self.replica.is_running() {
            return Err(ConsensusError::Unavailable);
        }
        if self.role.leads_for_readers() {
            return Err(ConsensusError::OutOfSpace);
        }
        // After proposing its own removal a leader appends no more: the term may be used by another leader.
        if !self.replica.leads() || !self.replica.votes() || self.changes.is_transferring() {
            return Err(ConsensusError::NotLeader);
        }
        Ok(())
    }

    /// Confirms leadership for a read that arrived by `now`. Returns `None` if it may be answered at once, because this
    /// node holds a lease or is the only voter. Otherwise [`Effect::ReadsReady`] follows, unless leadership is lost.
    ///
    /// # Errors
    /// When this node does not lead, or has not applied an entry of its own term yet.
    pub fn request_read(&mut self, now: Time) -> Result<Option<ReadIndexId>, ConsensusError> {
        let now = self.clock.advance(now);
        if !self.is_leader() || !self.has_applied_own_term() {
            return Err(ConsensusError::NotLeader);
        }
        if self.is_only_voter() {
            return Ok(None);
        }
        if let Some(leadership) = self.leader.current_mut() {
            leadership.renew_lease(&self.replica, now).into_iter().for_each(|it| self.effects.push_back(it));
        }
        if self.has_lease(now) {
            return Ok(None);
        }
        self.leader.queue_read(&self.replica).map(Some).ok_or(ConsensusError::NotLeader)
    }

    /// What this node's answer to a read-index probe would prove now. The caller must publish any change to its readers
    /// before it sends another message.
    pub fn witness(&self) -> Option<Witness> {
        let term = self.term();
        let follows =
            !self.is_leader() && self.leader().is_some() && self.persistence.durable_term() == Some(term);
        follows.then(|| Witness { node: self.replica.id().0, term: term.0 })
    }

    /// Whether this leader may answer a read at once whose client has seen the witness after the read began. If the two
    /// are a majority, no later leader was elected before the read.
    pub fn is_confirmed_by(&self, witness: Witness) -> bool {
        let is_of_term = Term(witness.term) == self.term() || self.has_bug(SeededBug::WitnessOfAnyTerm);
        let agrees = |id| id == NodeId(witness.node) || self.has_bug(SeededBug::WitnessIsMajority);
        is_of_term
            && self.is_leader()
            && self.has_applied_own_term()
            && !self.has_pending_change()
            && self.replica.is_majority(agrees)
    }

    /// When this leader's last confirmed read-index round began. All that was committed by then is applied here.
    pub fn confirmed_at(&self) -> Option<Time> {
        self.leader.current()?.confirmed_at()
    }

    /// While `gathers` is set, no read-index round begins, so that the reads that are about to arrive can share one.
    pub fn gather_reads(&mut self, gathers: bool) {
        self.leader.gather_reads(gathers);
    }

    /// Whether no other node can have been elected until `now`.
    pub fn has_lease(&self, now: Time) -> bool {
        let now = self.clock.now().max(now);
        let now = if self.has_bug(SeededBug::LeaseByTicks) { now.min(self.clock.next_tick()) } else { now };
        let changes = self.has_pending_change() && !self.has_bug(SeededBug::LeaseDuringChange);
        let has_promised = |id| self.counts_promise(id, now);
        !changes && self.is_leader() && self.has_applied_own_term() && self.replica.is_majority(has_promised)
    }

    /// The time before which reads need no read index, unless an event ends the lease earlier.
    pub fn lease_end(&self) -> Option<Time> {
        if self.is_only_voter() {
            return (self.is_leader() && self.has_applied_own_term()).then_some(Time(u64::MAX));
        }
        let leadership = self.leader.current()?;
        let ends =
            self.configuration().voters().filter_map(|it| leadership.promise_end(&self.replica, it.id));
        ends.filter(|end| self.has_lease(Time(end.0.saturating_sub(1)))).max()
    }

    /// Whether this node follows the leader of `term` at this address, and has heard it within an election timeout.
    pub fn follows(&self, address: &str, term: Term, now: Time) -> bool {
        !self.is_leader()
            && self.term() == term
            && self.leader_and_address().is_some_and(|(_, known)| known == address)
            && self
                .follower
                .heard_at()
                .is_some_and(|at| now.since(at) < self.replica.config().election_timeout)
            && self.other_leader(now).is_none()
    }

    /// Advances the commit index to an entry of this log's history that is known to be committed, although no append
    /// has said so. If this log is shorter but ends in the same term, it is a prefix of that leader's, and committed
    /// too.
    pub fn handle_known_commit(&mut self, index: Index, term: Term) {
        let index = index.min(self.last_index());
        if !self.is_leader() && !self.is_installing() && self.term_at(index) == Some(term) {
            self.replica.call("known commit", |raw| raw.raft.raft_log.maybe_commit(index.0, term.0));
        }
    }

    /// Whether this node leads, and relies on the peer not to vote at this time.
    pub(in crate::consensus) fn counts_promise(&self, id: NodeId, time: Time) -> bool {
        self.leader.current().is_some_and(|leadership| leadership.counts_promise(&self.replica, id, time))
    }

    /// Begins a read-index round, if reads wait for one.
    pub(super) fn begin_round(&mut self) {
        if let Some(probes) = self.leader.begin_round(&self.replica, self.clock.now()) {
            self.effects.extend(probes);
            self.check_round();
        }
    }

    /// Releases the reads of a round that is over.
    pub(super) fn check_round(&mut self) {
        let Some(leadership) = self.leader.current_mut() else { return };
        let applied = self.application.applied();
        let now = self.clock.now();
        self.effects.extend(leadership.rounds_mut().poll_ready(&self.replica, applied, now));
    }

    /// Begins a change of members.
    ///
    /// # Errors
    /// The error for the client; nothing was changed.
    pub fn request_change(&mut self, change: &Change) -> Result<Started, ChangeError> {
        self.may_change()?;
        let next = change.applied_to(self.configuration())?;
        if self.changes.begin_promotion(&self.replica, change, self.clock.now()) {
            self.sync_members();
            return Ok(Started::Promotion);
        }
        self.propose_change(&next).map(|(index, term)| Started::Entry(index, term))
    }

    /// Appends `next` as the configuration; it is in force at once.
    ///
    /// # Errors
    /// The error for the client; nothing was changed.
    ///
    /// # Panics
    /// If more than one voter is added or removed, since the old and new majorities might not overlap.
    pub fn propose_change(&mut self, next: &Configuration) -> Result<(Index, Term), ChangeError> {
        let changed = voters_changed(self.configuration(), next);
        assert!(changed <= 1, "configuration change: expected at most one voter to change, found {changed}");
        self.may_change()?;
        // Notify the holders of read leases first, while the configuration still has their addresses.
        self.notify_holders();
        let payload = Payload::from_bytes(&next.encode());
        let (index, term) = self.replica.append(EntryKind::Change, payload).map_err(ChangeError::from)?;
        if !self.has_bug(SeededBug::LateConfiguration) {
            self.replica.configurations_mut().handle_stored(Placed { configuration: next.clone(), index });
        }
        self.sync_members();
        Ok((index, term))
    }

    /// Whether a change of members has to wait for the end of another one, or of a transfer.
    pub fn is_changing(&self) -> bool {
        self.may_change() == Err(ChangeError::InProgress)
    }

    /// The peers that this leader promotes, or sends a snapshot.
    pub fn catching_up(&self) -> impl Iterator<Item = NodeId> {
        let ids = self.configuration().servers.iter().map(|server| server.id);
        ids.filter(|&id| self.changes.promoted() == Some(id) || self.replica.awaits_snapshot(id))
    }

    fn may_change(&self) -> Result<(), ChangeError> {
        if self.changes.is_transferring() {
            return Err(ChangeError::InProgress);
        }
        self.may_propose()?;
        let settled = self.replica.raw().is_some_and(|raw| raw.raft.commit_to_current_term());
        if !settled || self.changes.promoted().is_some() || self.has_pending_change() {
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    /// Makes the promoted node a voter once it has caught up, or abandons the promotion if it is too slow.
    pub(super) fn check_promotion(&mut self) {
        let ended = self.changes.poll_promotion(&self.replica, self.leader.current(), self.clock.now());
        let Some((id, caught_up)) = ended else { return };
        let next = caught_up.and_then(|()| membership::assign(self.configuration(), id, Role::Voter));
        let outcome = next.and_then(|next| self.propose_change(&next));
        self.end_promotion(id, outcome);
    }

    pub(super) fn end_promotion(&mut self, id: NodeId, outcome: Result<(Index, Term), ChangeError>) {
        self.sync_members();
        self.effects.push_back(Effect::PromotionEnded { id, outcome });
    }

    /// Dials these members at their new addresses, and commits those once this node leads.
    pub fn set_moves(&mut self, moves: Moves) {
        self.addresses.set_moves(moves);
    }

    /// Drops the moves once the cluster has committed them, or an only member's own address supersedes them. Returns
    /// whether that has just happened.
    pub fn end_moves(&mut self) -> bool {
        // Until an entry of this term is applied, the log may still get older entries with the old addresses.
        self.addresses.has_moves()
            && self.leader().is_some()
            && self.term_at(self.applied_index()) == Some(self.term())
            && self.addresses.end_moves(&self.replica)
    }

    /// The address at which this member is now.
    pub fn address_of<'a>(&'a self, server: &'a Server) -> &'a str {
        self.addresses.of_member(server)
    }

    /// Corrects the addresses of a renumbered cluster, or the address of an only member that has moved: clients keep the
    /// list of members, and look for the cluster at its addresses.
    pub fn correct_own_address(&mut self) {
        let Some(next) = self.addresses.corrected(&self.replica) else { return };
        for (old, new) in
            self.configuration().servers.iter().zip(&next.servers).filter(|(old, new)| old != new)
        {
            log::info!("node {} has moved from {} to {}", old.id, old.address, new.address);
        }
        if let Err(refusal) = self.propose_change(&next) {
            log::warn!("the members in this directory keep its old address: {}", refusal.text());
        }
    }

    /// Transfers leadership to the voter `wanted`, or to the voter with the longest log if that is 0.
    /// [`Effect::TransferEnded`] follows within [`Self::transfer_timeout`], and nothing is proposed until then. A call
    /// during a transfer joins that transfer.
    ///
    /// # Errors
    /// The error for the client; nothing was begun.
    pub fn transfer(&mut self, wanted: NodeId) -> Result<NodeId, ChangeError> {
        if !self.is_leader() {
            return Err(ChangeError::NotLeader);
        }
        if let Some(target) = self.changes.successor() {
            return if [NodeId(0), target].contains(&wanted) {
                Ok(target)
            } else {
                Err(ChangeError::InProgress)
            };
        }
        let now = self.clock.now();
        let target = choose_successor(&self.replica, self.leader.current(), wanted, &[], now)?;
        self.may_propose()?;
        self.changes.begin_transfer(&mut self.replica, target, now);
        self.release_lease();
        self.advance_transfer();
        Ok(target)
    }

    /// The longest that a transfer may take: an election timeout, and more while commits are slow.
    pub fn transfer_timeout(&self) -> std::time::Duration {
        self.changes.transfer_timeout(&self.replica)
    }

    /// The voter that [`Self::transfer`] would choose, except that those in `tried` rank last among the responsive
    /// ones.
    pub fn next_successor(&self, tried: &[NodeId]) -> Option<NodeId> {
        choose_successor(&self.replica, self.leader.current(), NodeId(0), tried, self.clock.now()).ok()
    }

    pub(super) fn advance_transfer(&mut self) {
        self.changes.advance_transfer(
            &mut self.replica,
            self.leader.current(),
            self.stalls.others(),
            self.clock.now(),
        );
    }

    /// Reports the end of a transfer. If this node still leads, its lease resumes.
    pub(super) fn check_transfer(&mut self) {
        let leader = self.leader();
        let Some(target) = self.changes.poll_transfer(&mut self.replica, leader, self.clock.now()) else {
            return;
        };
        if self.leader.current_mut().is_some_and(|leadership| leadership.resume_lease(&self.replica))
            && let Err(refused) = self.propose(EntryKind::Barrier, barrier())
        {
            log::debug!("the lease resumes with the next entry: {refused:?}");
        }
        self.effects.push_back(Effect::TransferEnded { target, given_up: !self.is_leader() });
    }

    /// The node is about to stop. A leader releases its followers from their promises, and a follower asks to be
    /// released.
    pub fn handle_stop(&mut self, now: Time) {
        let now = self.clock.advance(now);
        self.set_readers_until(Time(0), now);
        self.release_lease();
        let leader = self.leader();
        let term = self.term();
        let random = self.leader.random();
        let tag = self.elections.promise_mut().withdraw(leader.map(|id| (id, term)), random, now);
        let (Some(leader), Some(tag)) = (leader, tag) else { return };
        let durable = self.persistence.durable_term();
        // The request is sent as the response to a read-index probe that was never issued, so it says nothing about the
        // log.
        let request = self.replica.answering_with(tag.word(), |replica| {
            self.follower.answer_read_probe(replica, leader, READ_PROBES_FROM, tag.word(), durable)
        });
        self.send(request);
    }

    /// Ends this node's term as the leader, which discards the parts of a transaction on all nodes.
    pub fn end_term(&mut self) {
        self.release_lease();
        self.step_down();
    }

    fn release_lease(&mut self) {
        self.notify_holders();
        if let Some(leadership) = self.leader.current_mut() {
            leadership.release_lease(&mut self.replica, self.clock.now());
        }
    }
}

/// Read leases.
impl Consensus {
    /// Until `until`, this node requests a read lease whenever it is a follower. Afterwards it returns the lease.
    pub fn set_readers_until(&mut self, until: Time, now: Time) {
        self.clock.advance(now);
        self.follower.holder_mut().set_readers_until(until);
        self.advance_read_leases();
    }

    /// The lease under which this leader or follower can serve linearizable reads locally. The caller must publish any
    /// change to its readers before it sends another message.
    pub fn read_lease(&self) -> Option<ReadLease> {
        if let Some(end) = self.lease_end() {
            return Some(ReadLease { end, index: self.applied_index() });
        }
        if self.is_installing() { None } else { self.follower.holder().lease(&self.replica) }
    }

    /// The members for which this leader's commits wait.
    pub fn lease_holders(&self) -> usize {
        self.leader.current().map_or(0, |leadership| leadership.grants().holders().len())
    }

    /// Whether this leader denies the member a read lease, because one of the two has delayed commits.
    pub fn withholds_lease(&self, id: NodeId) -> bool {
        self.leader
            .current()
            .is_some_and(|it| it.grants().is_slow(id) || it.grants().is_slow(self.replica.id()))
    }

    /// Whether this member, or this leader itself, has been too slow for read leases for some time.
    pub fn is_too_slow_for_leases(&self, id: NodeId) -> bool {
        self.leader.current().is_some_and(|leadership| leadership.grants().stays_slow(id))
    }

    pub(super) fn handle_lease_request(&mut self, from: NodeId, request: ReadLeaseRequest, now: Time) {
        // Grant nothing until all committed entries are applied here, since the holder may already have applied them.
        let own_end = if self.applied_index() >= self.commit_index() { self.lease_end() } else { None };
        let Some(leadership) = self.leader.current_mut() else { return };
        let grant = leadership.handle_lease_request(&mut self.replica, (from, request), own_end, now);
        self.effects.extend(leadership.renew_lease(&self.replica, now));
        self.advance_read_leases();
        self.send(grant);
    }

    /// Updates read leases. Call it after each event that may begin, renew or end one.
    pub(super) fn advance_read_leases(&mut self) {
        let now = self.clock.now();
        if let Some(leadership) = self.leader.current_mut().filter(|it| !it.grants().is_idle()) {
            let revocations = leadership.advance_grants(&mut self.replica, now);
            let end =
                if self.replica.has_bug(SeededBug::GrantorVotes) { None } else { leadership.grants().end() };
            self.elections.promise_mut().set_granted(end.unwrap_or_default());
            self.send(revocations);
        }
        let is_able = self.persistence.durable_term() == Some(self.replica.term())
            && !self.is_installing()
            && !self.role.is_disk_full();
        while let Some(request) =
            self.follower.holder_mut().poll_request(&self.replica, is_able, || self.leader.random(), now)
        {
            self.send([request]);
        }
    }

    /// Sends each holder a message, so that it learns at once that read leases are no longer offered.
    fn notify_holders(&mut self) {
        if let Some(leadership) = self.leader.current() {
            self.send(leadership.notices(&self.replica, leadership.grants().holders()));
        }
    }
}
