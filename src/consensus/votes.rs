//! Requests for votes, and their answers.
//!
//! Pre-votes are answered here, not by raft-rs, following the C library's rules: the response echoes the request's term
//! and binds nobody. raft-rs would refuse a pre-vote for term T if the node has already voted in T, but it must be
//! granted. Otherwise, if the node voted for itself and has the shorter log, neither node could ever be elected.
//!
//! A node grants votes whatever its own role is, whereas the C library's stand-bys and spares refuse. A C cluster is
//! therefore leaderless forever if its sole voter fails between appending and sending the entry that promotes a second
//! voter: the first needs the vote of the second, which does not know that it is a voter. Granting is safe, because a
//! vote counts only if the candidate's configuration says so, and is cast once per term.
//!
//! A node with an empty log grants no votes. Nodes catch up before they become voters, so a candidate that counts on
//! this one knew it before its directory was emptied, and may itself have been replaced long ago.
//!
//! A node whose disk has lost entries votes as if it had them. It votes for no candidate that lacks them, and
//! asks for no votes until a leader has sent them again.

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::Effect;
use super::addresses::Addresses;
use super::election_wait::ElectionWait;
use super::failover::{Failover, Probed, Reply};
use super::last_majority::LastMajority;
use super::membership::is_voter;
use super::outbound::TRANSFER_CONTEXT;
use super::promise::Promise;
use super::recovery::{OwnRecovery, RecoveredVotes, steps};
use super::replica::{RaftReplica, raft_message};
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::{AppendEntries, RequestVote, TimeoutNow, VoteResult};

/// How the last leadership has ended, as far as this node has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderLoss {
    Handover,
    /// The leader's connections closed, or this node was the leader.
    #[default]
    Closed,
    Silence,
}

/// This node's part in elections. A promise or the wait for slow voters delays them, and quick failover starts them early.
///
/// In all methods, `installing` says that a snapshot is being installed, and `settled` that the rest of the node
/// allows an election.
#[derive(Debug, Default)]
pub(super) struct Elections {
    promise: Promise,
    wait: ElectionWait,
    last_majority: LastMajority,
    failover: Failover,
    loss: LeaderLoss,
    recovered: RecoveredVotes,
}

impl Elections {
    pub(super) fn new(recovery: OwnRecovery) -> Self {
        Self { recovered: RecoveredVotes::new(recovery), ..Self::default() }
    }

    pub(super) fn recovered(&self) -> &RecoveredVotes {
        &self.recovered
    }

    pub(super) fn promise(&self) -> &Promise {
        &self.promise
    }

    pub(super) fn promise_mut(&mut self) -> &mut Promise {
        &mut self.promise
    }

    pub(super) fn take_loss(&mut self) -> LeaderLoss {
        std::mem::take(&mut self.loss)
    }

    /// Bytes of an append of the accepted leader have arrived.
    pub(super) fn handle_leader_heard(&mut self) {
        self.failover.handle_leader_heard();
    }

    /// An append of the accepted leader has arrived, and has not changed the log yet. Returns the features of the answer.
    pub(super) fn handle_append(
        &mut self,
        replica: &RaftReplica,
        from: NodeId,
        append: &AppendEntries,
        now: Time,
    ) -> u64 {
        self.failover.handle_leader_heard();
        self.loss = LeaderLoss::Silence;
        self.promise.handle_tag(replica, from, append, now)
    }

    /// A connection from the leader, whose ID and address are given, has ended.
    pub(super) fn handle_leader_closed(
        &mut self,
        replica: &RaftReplica,
        leader: (NodeId, String),
        now: Time,
    ) {
        self.loss = LeaderLoss::Closed;
        self.failover.handle_leader_closed(replica, leader, self.promise.end(), now);
    }

    /// See [`Failover::handle_probed`].
    pub(super) fn handle_probed(
        &mut self,
        replica: &mut RaftReplica,
        probe: (u64, Probed),
        followed: Option<NodeId>,
        installing: bool,
        now: Time,
    ) {
        for (from, request) in self.failover.handle_probed(replica, probe, followed, now) {
            self.answer_vote_request(replica, from, request, installing, now);
        }
    }

    /// One tick for raft-rs. `is_storing`: this node's vote is not durable yet.
    pub(super) fn tick(&mut self, replica: &mut RaftReplica, settled: bool, is_storing: bool, now: Time) {
        self.last_majority.tick(replica);
        self.wait.tick(replica, is_storing);
        // The randomised timeout follows the wait, so that nodes which have waited equally long do not campaign together.
        if !self.wait.holds() {
            replica.tick(settled && !self.promise.holds(now));
        }
    }

    /// When [`Self::handle_timeout`] is to be called.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.failover.poll_timeout()
    }

    /// See [`Failover::handle_timeout`].
    pub(super) fn handle_timeout(
        &mut self,
        replica: &mut RaftReplica,
        addresses: &Addresses,
        followed: Option<NodeId>,
        settled: bool,
        now: Time,
    ) -> Vec<Effect> {
        let may_campaign = settled && !self.promise.holds(now) && !self.wait.holds();
        self.failover.handle_timeout(replica, addresses, followed, may_campaign, now)
    }

    /// The leader hands over to this node. The order is obeyed only if this log is as long as the leader's.
    pub(super) fn handle_timeout_now(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        request: TimeoutNow,
        settled: bool,
        now: Time,
    ) {
        let Some(raw) = replica.raw() else { return };
        let raft = &raw.raft;
        let last = (Index(raft.raft_log.last_index()), Term(raft.raft_log.last_term()));
        let wanted = raft.state == StateRole::Follower
            && raft.leader_id == from.0
            && request.term >= Term(raft.term)
            && (request.last_index, request.last_term) == last;
        let promised = self.promise.holds(now) && !replica.has_bug(SeededBug::TakeOverWhilePromised);
        if wanted && settled && !promised {
            self.loss = LeaderLoss::Handover;
            replica.step(raft_message(MessageType::MsgTimeoutNow, from, replica.id(), request.term));
        }
    }

    /// Answers a request for a vote, or returns the probe of the leader for which the answer waits.
    pub(super) fn handle_vote_request(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        request: RequestVote,
        installing: bool,
        now: Time,
    ) -> Option<Effect> {
        if let Reply::AfterProbe(probe) = self.failover.handle_vote_request(replica, from, request, now) {
            return probe.map(|effect| *effect);
        }
        self.answer_vote_request(replica, from, request, installing, now);
        None
    }

    fn answer_vote_request(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        request: RequestVote,
        installing: bool,
        now: Time,
    ) {
        // The vote would be for another node than the sender.
        let foreign = request.candidate != from;
        if foreign {
            log::warn!("vote request of node {from} refused: candidate {} in it", request.candidate);
        }
        let Some(raw) = replica.raw() else { return };
        let raft = &raw.raft;
        let term = Term(raft.term);
        let me = replica.id();

        let has_leader = replica.active_leader().is_some();
        let stale = request.term < term || request.term == Term(0);
        let lags = request.last_index < replica.commit_index();
        // The log of another history can be shorter, and still end in a higher term.
        let seems_current = raft.raft_log.is_up_to_date(request.last_index.0, request.last_term.0);
        // Without a leader, a candidate that merely lags is left to raft-rs, which refuses it but takes its term. A C
        // candidate names that term in no answer, and refuses all that ask in a lower one. But a new term would discard
        // the votes that this node still waits for.
        let lacking = self.recovered.denies(replica, &request)
            || may_lack_forgotten_entries(replica, &request)
            || (lags && (seems_current || has_leader || self.wait.holds()));
        // Not even a handover overrides a promise: C candidates set that flag too, while the leader may still
        // serve reads on its lease.
        let disrupts = request.disrupt_leader && replica.has_bug(SeededBug::DisruptWhilePromised);
        let promised = self.promise.holds(now) && !disrupts;
        // A sole voter has nobody to hand over to. If it is an old copy, it must still be leading when the real
        // leader's append arrives.
        let is_handover = request.disrupt_leader && !(replica.leads() && replica.is_only_voter());
        // During an installation, the log that would be compared is about to be replaced.
        let refused = foreign || lacking || stale || promised || installing || (has_leader && !is_handover);

        if request.pre_vote {
            let granted = !refused && seems_current;
            // Without a leader, nothing else would inform a stale candidate of the term, and it may be the only one
            // that can win.
            let told = if has_leader { request.term } else { request.term.max(term) };
            let mut answer = raft_message(MessageType::MsgRequestPreVoteResponse, me, from, told);
            answer.reject = !granted;
            replica.answer(answer);
            if granted {
                self.failover.handle_vote_granted(now);
            }
            // A C voter refuses pre-votes below its term, but only echoes their term. If its log also lags, neither node
            // can win. So its request stands in for the refusal that would have named its term. A stray machine can send
            // such requests too, and must not pass its term off as a recovery of this cluster.
            let hidden = Term(request.term.0.saturating_sub(1));
            if !refused && !granted && steps(hidden) == steps(term) && hidden > pre_vote_term(term) {
                let refusal = VoteResult { term: hidden, granted: false, pre_vote: Some(true) };
                self.handle_vote_result(replica, from, refusal, now);
            }
        } else if refused {
            // raft-rs must not see the request. It knows nothing of promises or lost entries, and could grant
            // it.
            let mut answer = raft_message(MessageType::MsgRequestVoteResponse, me, from, term);
            answer.reject = true;
            replica.answer(answer);
        } else {
            let mut message = raft_message(MessageType::MsgRequestVote, from, me, request.term);
            message.index = request.last_index.0;
            message.log_term = request.last_term.0;
            if request.disrupt_leader {
                message.context = TRANSFER_CONTEXT.to_vec();
            }
            if lags {
                replica.step_without_delaying_election(message);
            } else {
                self.failover.handle_vote_granted(now);
                replica.step(message);
            }
        }
    }

    pub(super) fn handle_vote_result(
        &mut self,
        replica: &mut RaftReplica,
        from: NodeId,
        result: VoteResult,
        now: Time,
    ) {
        let Some(raw) = replica.raw() else { return };
        let pre_vote = match raw.raft.state {
            StateRole::PreCandidate => true,
            StateRole::Candidate => false,
            StateRole::Follower | StateRole::Leader => return,
        };
        // A pre-vote binds nobody. Counted as a vote, it could give a term two leaders.
        let counts =
            is_voter(replica.configuration(), from) && result.pre_vote.is_none_or(|it| it == pre_vote);
        if !counts || result.term == Term(0) {
            return;
        }

        let me = replica.id();
        let term = Term(raw.raft.term);
        let asked = pre_vote_term(term);
        let kind = if pre_vote {
            MessageType::MsgRequestPreVoteResponse
        } else {
            MessageType::MsgRequestVoteResponse
        };
        let mut message = raft_message(kind, from, me, result.term);
        message.reject = !result.granted;
        if pre_vote {
            if result.granted && result.term != asked {
                // The answer to an earlier round.
                return;
            }
            if !result.granted && result.term <= asked {
                // The response only echoes the requested term, which no node has reached, so raft-rs must not adopt it.
                message.term = term.0;
            }
        } else if result.term < term {
            return;
        }

        if result.granted {
            self.failover.handle_vote_granted(now);
        }
        replica.step(message);
    }
}

/// The term that a pre-candidate of this term asks for. Only a refusal above it shows that some node has a later term.
fn pre_vote_term(term: Term) -> Term {
    Term(term.0.saturating_add(1))
}

/// Whether the candidate may lack committed entries that this node has lost too.
fn may_lack_forgotten_entries(replica: &RaftReplica, request: &RequestVote) -> bool {
    match replica.lacks() {
        Some(lost) => (request.last_term, request.last_index) < lost,
        None => replica.last_index() == Index(0) && !replica.has_bug(SeededBug::EmptyLogVotes),
    }
}
