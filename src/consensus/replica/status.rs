//! Getters of [`RaftReplica`]. Terms and indexes are 0 once the node is unavailable.

use raft::{Progress, ProgressState, RawNode, StateRole};

use super::{RaftReplica, State};
use crate::base::{Index, NodeId, Term, limits};
use crate::codec::membership::Configuration;
use crate::consensus::log_view::LogView;
use crate::consensus::membership::{ConfigurationTracker, is_only_voter, is_voter};
use crate::consensus::{Config, SeededBug};

impl RaftReplica {
    pub(in crate::consensus) fn config(&self) -> &Config {
        &self.config
    }

    pub(in crate::consensus) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(in crate::consensus) fn raft_config(&self) -> &raft::Config {
        &self.raft_config
    }

    #[cfg(test)]
    pub(in crate::consensus) fn bugs(&self) -> super::Bugs {
        self.bugs
    }

    pub(in crate::consensus) fn has_bug(&self, bug: SeededBug) -> bool {
        self.bugs.has(bug)
    }

    pub(in crate::consensus) fn raw(&self) -> Option<&RawNode<LogView>> {
        match &self.state {
            State::Running(raw) => Some(raw),
            State::Unavailable { .. } => None,
        }
    }

    pub(in crate::consensus) fn is_running(&self) -> bool {
        self.raw().is_some()
    }

    pub(in crate::consensus) fn unavailable(&self) -> Option<&str> {
        match &self.state {
            State::Running(_) => None,
            State::Unavailable { text, .. } => Some(text),
        }
    }

    /// Whether raft-rs is in the leader state. On a full disk, the node may serve reads as the leader even if it is
    /// not.
    pub(in crate::consensus) fn leads(&self) -> bool {
        self.raw().is_some_and(|raw| raw.raft.state == StateRole::Leader)
    }

    pub(in crate::consensus) fn leads_or_campaigns(&self) -> bool {
        self.raw().is_some_and(|raw| raw.raft.state != StateRole::Follower)
    }

    /// This node if it leads, or the leader that it has heard within an election timeout.
    pub(in crate::consensus) fn active_leader(&self) -> Option<NodeId> {
        let raft = &self.raw()?.raft;
        let is_heard = raft.leader_id != 0 && raft.election_elapsed < raft.election_timeout();
        (self.leads() || is_heard).then_some(NodeId(raft.leader_id))
    }

    pub(in crate::consensus) fn log(&self) -> Option<&LogView> {
        self.raw().map(RawNode::store)
    }

    pub(in crate::consensus) fn term(&self) -> Term {
        Term(self.raw().map_or(0, |raw| raw.raft.term))
    }

    pub(in crate::consensus) fn last_index(&self) -> Index {
        Index(self.raw().map_or(0, |raw| raw.raft.raft_log.last_index()))
    }

    pub(in crate::consensus) fn commit_index(&self) -> Index {
        Index(self.raw().map_or(0, |raw| raw.raft.raft_log.committed))
    }

    /// The last entry that is committed, and durable here.
    pub(in crate::consensus) fn durable_commit_index(&self) -> Index {
        self.commit_index().min(Index(self.raw().map_or(0, |raw| raw.raft.raft_log.persisted)))
    }

    /// The term of an entry that is known to be committed, even if it was applied ahead and then lost.
    pub(in crate::consensus) fn committed_term_at(&self, index: Index) -> Option<Term> {
        if index <= self.commit_index() {
            return self.term_at(index);
        }
        self.applied_ahead.filter(|(last, _)| index <= *last).map(|(_, term)| term)
    }

    pub(in crate::consensus) fn term_at(&self, index: Index) -> Option<Term> {
        let raw = self.raw()?;
        // The store follows raft-rs only with the next Ready, and several messages may come before that.
        raw.raft.raft_log.unstable.maybe_term(index.0).map(Term).or_else(|| raw.store().term_at(index))
    }

    /// The last entry that this node had and lost, while its log is shorter than that.
    pub(in crate::consensus) fn lacks(&self) -> Option<(Term, Index)> {
        let log = &self.raw()?.raft.raft_log;
        self.lacks.filter(|lost| (Term(log.last_term()), Index(log.last_index())) < *lost)
    }

    /// Whether the uncommitted entries and `more` bytes fit one message.
    pub(in crate::consensus) fn fits_backlog(&self, more: usize) -> bool {
        let Some(raw) = self.raw() else { return false };
        let committed = raw.raft.raft_log.committed;
        let last = raw.raft.raft_log.last_index();
        last - committed < limits::BACKLOG_ENTRIES_MAX
            && raw.store().has_space_after(committed, more as u64, limits::BACKLOG_BYTES_MAX)
    }

    /// raft-rs's progress of a voter or learner.
    pub(in crate::consensus) fn progress(&self, id: NodeId) -> Option<&Progress> {
        self.raw()?.raft.prs().get(id.0)
    }

    /// The index up to which a peer's log is known to be stored.
    pub(in crate::consensus) fn stored_by(&self, id: NodeId) -> Index {
        Index(self.progress(id).map_or(0, |progress| progress.matched))
    }

    /// Whether raft-rs leads, and waits for this peer to install a snapshot.
    pub(in crate::consensus) fn awaits_snapshot(&self, id: NodeId) -> bool {
        self.leads() && self.progress(id).is_some_and(|progress| progress.state == ProgressState::Snapshot)
    }

    pub(in crate::consensus) fn configurations(&self) -> &ConfigurationTracker {
        &self.configurations
    }

    /// The configuration in force.
    pub(in crate::consensus) fn configuration(&self) -> &Configuration {
        &self.configurations.in_force().configuration
    }

    /// Whether this node is a voter of the configuration in force.
    pub(in crate::consensus) fn votes(&self) -> bool {
        is_voter(self.configuration(), self.config.id)
    }

    /// Whether this node is the only voter, in both the committed configuration and the one in force.
    pub(in crate::consensus) fn is_only_voter(&self) -> bool {
        is_only_voter(self.configuration(), self.config.id)
            && is_only_voter(&self.configurations.committed().configuration, self.config.id)
    }

    /// Whether this node is the only voter, given that the log before `lost_from` is durable. A durable configuration
    /// that says so counts even if it is not yet committed, since committing it needs only this node.
    pub(in crate::consensus) fn nobody_else_votes(&self, lost_from: Index) -> bool {
        let in_force = self.configurations.in_force();
        let durable = in_force.index < lost_from && is_only_voter(&in_force.configuration, self.config.id);
        durable || self.is_only_voter()
    }

    /// Whether this node is a voter, and forms a majority with the other voters for which `such` returns true.
    pub(in crate::consensus) fn is_majority(&self, such: impl Fn(NodeId) -> bool) -> bool {
        let voters = || self.configuration().voters();
        let found = voters().filter(|voter| voter.id == self.config.id || such(voter.id)).count();
        self.votes() && found > voters().count() / 2
    }
}
