//! Getters of [`Consensus`], available at any time.

use raft::StateRole;

use super::adapter::{Consensus, ElectionState};
use super::disk_full::DiskFull;
use super::membership::{Placed, is_only_voter};
use super::seeded_bugs::SeededBug;
use crate::base::{Index, NodeId, Payload, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};

impl Consensus {
    /// Whether this node leads: it may serve reads once [`Consensus::has_applied_own_term`].
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.is_some() && matches!(self.standing(), ElectionState::Leader(_))
    }

    /// Whether this node leads and accepts proposals now. During a transfer, or after it has proposed that it
    /// votes no more, proposals have to wait for the end of that.
    #[must_use]
    pub fn takes_proposals(&self) -> bool {
        self.may_propose().is_ok()
    }

    /// Payloads that are not needed any more, to drop on a background thread.
    pub fn take_garbage(&mut self) -> Vec<Payload> {
        self.raw.as_mut().map_or_else(Vec::new, |raw| raw.mut_store().take_garbage())
    }

    #[must_use]
    pub fn has_garbage(&self) -> bool {
        self.raw.as_ref().is_some_and(|raw| raw.store().has_garbage())
    }

    /// The leader, as far as known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raw.as_ref()?;
        match self.standing() {
            ElectionState::Leader(_) => Some(self.config.id),
            ElectionState::Follower(_, leader) => leader,
        }
    }

    /// The leader and its address: the one that the leader sends on its connections. The members may have an
    /// old address of it.
    #[must_use]
    pub fn leader_place(&self) -> Option<(NodeId, &str)> {
        let id = self.leader()?;
        let own = (id == self.config.id).then_some(&self.config.address);
        let listed = || self.configuration().get(id).map(|server| &server.address);
        own.or_else(|| self.callers.get(&id)).or_else(listed).map(|address| (id, address.as_str()))
    }

    /// The role at this moment.
    pub(super) fn standing(&self) -> ElectionState {
        let Some(raw) = &self.raw else { return self.announced };
        if self.disk_full.as_ref().is_some_and(DiskFull::leads) {
            return self.announced;
        }
        let raft = &raw.raft;
        match raft.state {
            StateRole::Leader => ElectionState::Leader(Term(raft.term)),
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                let leader = (raft.leader_id != 0).then_some(NodeId(raft.leader_id));
                ElectionState::Follower(Term(raft.term), leader)
            }
        }
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        match (&self.raw, self.announced) {
            (Some(raw), _) => Term(raw.raft.term),
            (None, ElectionState::Leader(term) | ElectionState::Follower(term, _)) => term,
        }
    }

    /// The index of the last entry, durable or not.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.raw.as_ref().map_or(self.handed_out, |raw| Index(raw.raft.raft_log.last_index()))
    }

    /// The index up to which entries are known to be committed.
    #[must_use]
    pub fn commit_index(&self) -> Index {
        self.raw.as_ref().map_or(self.handed_out, |raw| Index(raw.raft.raft_log.committed))
    }

    /// The index up to which entries are applied.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// Whether an entry of this leader's own term is applied: until then what is committed may lag behind
    /// what an earlier leader has acknowledged.
    #[must_use]
    pub fn has_applied_own_term(&self) -> bool {
        let ElectionState::Leader(term) = self.standing() else { return false };
        self.may_read_on_full_disk().unwrap_or_else(|| self.term_at(self.applied) == Some(term))
    }

    /// The term of an entry of the log, or of the one before its first.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let raw = self.raw.as_ref()?;
        // The store follows raft-rs only with the next Ready, and several messages may come before that.
        raw.raft.raft_log.unstable.maybe_term(index.0).map(Term).or_else(|| raw.store().term_at(index))
    }

    /// The first index that the log in memory knows.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.raw.as_ref().map_or(Index(0), |raw| Index(raw.store().first()))
    }

    /// The newest snapshot that this log knows of.
    #[must_use]
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.raw.as_ref()?.store().snapshot_meta()
    }

    /// Bytes of payload in memory.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.raw.as_ref().map_or(0, |raw| raw.store().cached_bytes())
    }

    /// Bytes of the payloads of all entries that the log still has.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.raw.as_ref().map_or(0, |raw| raw.store().kept_bytes())
    }

    /// The configuration in force: the newest in the log.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.membership.in_force().configuration
    }

    /// The configuration that a snapshot taken now, at the applied index, has to carry.
    #[must_use]
    pub fn committed_configuration(&self) -> &Placed {
        if self.has_bug(SeededBug::UncommittedSnapshot) {
            return self.membership.in_force();
        }
        self.membership.committed()
    }

    /// Whether the configuration in force is not committed yet.
    #[must_use]
    pub fn has_pending_change(&self) -> bool {
        self.membership.is_pending()
    }

    /// Whether this node is the only voter, in both configurations.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        is_only_voter(&self.membership.in_force().configuration, self.config.id)
            && is_only_voter(&self.membership.committed().configuration, self.config.id)
    }

    /// The reason why this node is unavailable, if it is.
    #[must_use]
    pub fn unavailable(&self) -> Option<&str> {
        self.unavailable.as_deref()
    }

    /// Whether work for the disk is not done.
    #[must_use]
    pub fn is_persisting(&self) -> bool {
        !self.persistence.is_idle()
    }
}
