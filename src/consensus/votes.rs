//! Requests for votes, and their answers.
//!
//! Pre-votes are answered here alone, by the C library's rules: the answer echoes the term of the request and
//! changes nothing. raft-rs refuses one that the C library grants, and must: the node voted in term T, and
//! the request is about T. If it voted for itself and has the shorter log, neither node could ever be
//! elected.
//!
//! A node grants votes whatever its own role is. The C library's stand-bys and spares refuse. So its cluster
//! has no leader for ever if its only voter fails between appending the entry that makes a second voter and
//! sending it: the first needs the vote of the second, which does not know that it has one. Granting is safe:
//! a vote counts only if the candidate's configuration says so, and is given once per term.
//!
//! A node whose disk has lost entries votes as if it had them. It votes for no candidate that lacks them, and
//! asks for no votes until a leader has sent them again.

use raft::StateRole;
use raft::eraftpb::MessageType;

use super::adapter::Consensus;
use super::inbound::raft_message;
use super::membership::is_voter;
use super::outbound::TRANSFER_CONTEXT;
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Term};
use crate::codec::peer::{RequestVote, VoteResult};

impl Consensus {
    pub(super) fn handle_vote_request(&mut self, from: NodeId, request: RequestVote) {
        if !self.holds_pre_vote(from, request) {
            self.answer_vote_request(from, request);
        }
    }

    pub(super) fn answer_vote_request(&mut self, from: NodeId, request: RequestVote) {
        // The vote would be for another node than the sender.
        let foreign = request.candidate != from;
        if foreign {
            log::warn!("vote request of node {from} refused: candidate {} in it", request.candidate);
        }
        let Some(raw) = &self.raw else { return };
        let raft = &raw.raft;
        let (term, me) = (Term(raft.term), self.config.id);
        let in_lease = raft.leader_id != 0 && raft.election_elapsed < raft.election_timeout();
        let has_leader = raft.state == StateRole::Leader || in_lease;
        let stale = request.term < term || request.term == Term(0);
        let lacking = self.lacks().is_some_and(|lost| (request.last_term, request.last_index) < lost);
        let disrupts = request.disrupt_leader && self.has_bug(SeededBug::DisruptWhilePromised);
        let promised = self.is_promised() && !disrupts;
        let refused = foreign
            || lacking
            || stale
            || promised
            || self.is_installing()
            || (has_leader && !request.disrupt_leader);
        if request.pre_vote {
            let granted = !refused && raft.raft_log.is_up_to_date(request.last_index.0, request.last_term.0);
            // Without a leader nobody else tells a stale candidate the term, and it may be the only one to win.
            let told = if has_leader { request.term } else { request.term.max(term) };
            let mut answer = raft_message(MessageType::MsgRequestPreVoteResponse, me, from, told);
            answer.reject = !granted;
            self.answer(answer);
            if granted {
                self.failover.handle_vote_granted(self.now);
            }
        } else if refused {
            let mut answer = raft_message(MessageType::MsgRequestVoteResponse, me, from, term);
            answer.reject = true;
            self.answer(answer);
        } else {
            let mut message = raft_message(MessageType::MsgRequestVote, from, me, request.term);
            message.index = request.last_index.0;
            message.log_term = request.last_term.0;
            if request.disrupt_leader {
                message.context = TRANSFER_CONTEXT.to_vec();
            }
            self.failover.handle_vote_granted(self.now);
            self.step(message);
        }
    }

    /// The last entry that this node had and lost, while its log is shorter than that.
    #[must_use]
    pub fn lacks(&self) -> Option<(Term, Index)> {
        let log = &self.raw.as_ref()?.raft.raft_log;
        self.lacks.filter(|lost| (Term(log.last_term()), Index(log.last_index())) < *lost)
    }

    pub(super) fn handle_vote_result(&mut self, from: NodeId, result: VoteResult) {
        let Some(raw) = &self.raw else { return };
        let pre_vote = match raw.raft.state {
            StateRole::PreCandidate => true,
            StateRole::Candidate => false,
            StateRole::Follower | StateRole::Leader => return,
        };
        let counts = is_voter(self.configuration(), from) && result.pre_vote.is_none_or(|it| it == pre_vote);
        if !counts || result.term == Term(0) {
            return;
        }
        let (me, term) = (self.config.id, Term(raw.raft.term));
        let asked = Term(term.0.saturating_add(1));
        let kind = match pre_vote {
            true => MessageType::MsgRequestPreVoteResponse,
            false => MessageType::MsgRequestVoteResponse,
        };
        let mut message = raft_message(kind, from, me, result.term);
        message.reject = !result.granted;
        if pre_vote {
            if result.granted && result.term != asked {
                // The answer to an earlier round.
                return;
            }
            if !result.granted && result.term <= asked {
                // The echo of the requested term: no node has reached it.
                message.term = term.0;
            }
        } else if result.term < term {
            return;
        }
        if result.granted {
            self.failover.handle_vote_granted(self.now);
        }
        self.step(message);
    }
}
