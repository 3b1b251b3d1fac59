//! [`Consensus`]: its parts, its start and its getters.
//!
//! `Consensus` routes each event to its parts, fixes the order of their steps, and queues the effects that they
//! return. Four submodules are the sources of events, and `inherited_log` replaces the log of another node.

mod disk;
mod inherited_log;
mod peers;
mod requests;
mod time;

use std::collections::VecDeque;

use raft::RawNode;

use super::addresses::Addresses;
use super::application::Application;
use super::commit_watch::CommitWatch;
use super::disk_stall::StallDetector;
use super::inbound::Follower;
use super::inheritance::Inheritance;
use super::leader::Leader;
use super::lineage::LineageGuard;
use super::log_view::LogView;
use super::membership::{Placed, is_only_voter};
use super::membership_change::PendingChanges;
use super::promise::Promise;
use super::ready::Persistence;
use super::replica::RaftReplica;
use super::role::{ElectionState, VisibleRole};
use super::seeded_bugs::SeededBug;
use super::start::Start;
use super::timer::Clock;
use super::votes::Elections;
use super::{Config, Effect, Restored};
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Term, Time};
use crate::codec::membership::{Configuration, SnapshotMeta};

/// One node's part in Raft. See the description of [`super`].
pub struct Consensus {
    replica: RaftReplica,
    clock: Clock,
    role: VisibleRole,
    leader: Leader,
    follower: Follower,
    inheritance: Inheritance,
    elections: Elections,
    changes: PendingChanges,
    persistence: Persistence,
    application: Application,
    stalls: StallDetector,
    commits: CommitWatch,
    addresses: Addresses,
    effects: VecDeque<Effect>,
}

impl Consensus {
    /// Starts from the content of the data directory. The only voter campaigns at once.
    ///
    /// # Errors
    /// If the log, the snapshot and the configuration are inconsistent.
    pub fn new(config: Config, mut restored: Restored, now: Time) -> Result<Self, String> {
        let clock = Clock::new(config.heartbeat, now);
        let leader = Leader::new(!config.seed);
        let divergence = restored.divergence.take();
        let lineage = restored.lineage;
        let inheritance = Inheritance::of(&restored, config.id);
        let (replica, start) = RaftReplica::new(config, restored, clock.tick())?;
        let mut consensus = Self {
            stalls: StallDetector::new(&replica),
            commits: CommitWatch::default(),
            replica,
            clock,
            role: VisibleRole::new(start.term),
            leader,
            follower: Follower::new(LineageGuard::new(lineage, start.recovery)),
            inheritance,
            elections: Elections::new(start.recovery),
            changes: PendingChanges::default(),
            persistence: Persistence::new(&start),
            application: Application::new(start.applied),
            addresses: Addresses::default(),
            effects: VecDeque::new(),
        };

        // Before `begin`: an only voter would elect itself there, and serve the history that it has given up.
        if let Some(reason) = divergence {
            consensus.give_up_history(&reason);
            return Ok(consensus);
        }
        consensus.begin(&start);
        match consensus.unavailable() {
            Some(text) => Err(text.to_owned()),
            None => Ok(consensus),
        }
    }

    fn begin(&mut self, start: &Start) {
        self.application.pin_payloads(&mut self.replica);
        // Only the configuration in force counts: offline recovery may just have made this node the only voter.
        if is_only_voter(self.configuration(), self.replica.id()) {
            return self.campaign();
        }
        if !self.has_bug(SeededBug::NoWaitAfterStart) {
            *self.elections.promise_mut() = Promise::after_start(self.clock.now());
        }
        if start.raised {
            self.effects.push_back(self.persistence.persist_metadata(start.term, NodeId(0)));
        }
    }

    /// Makes this node permanently unavailable.
    pub fn fail(&mut self, text: &str) {
        self.replica.fail(text);
        self.report_failure();
    }

    /// Reacts to a role change or a failure of the replica. Call it after every step that can change raft-rs's role.
    fn observe_replica(&mut self) {
        self.leader.follow_role(&mut self.replica);
        self.report_failure();
    }

    /// Replaces the queued effects by [`Effect::Unavailable`], if the replica has just failed.
    fn report_failure(&mut self) {
        let Some(text) = self.replica.take_failure() else { return };
        // Callers that wait for the end of a transfer get no other event.
        self.effects
            .retain(|effect| matches!(effect, Effect::TransferEnded { .. } | Effect::Diverged { .. }));
        self.effects.push_back(Effect::Unavailable { text });
        self.check_transfer();
    }

    /// Ends a step of one part: observes the replica, and queues the effects that the part has returned.
    fn emit(&mut self, effects: impl IntoIterator<Item = Effect>) {
        self.observe_replica();
        effects.into_iter().for_each(|effect| self.effects.push_back(effect));
    }

    fn campaign(&mut self) {
        self.replica.call("campaign", RawNode::campaign);
        self.observe_replica();
    }

    /// Gives up leadership. This node may be elected again.
    fn step_down(&mut self) {
        self.replica.step_down();
        self.observe_replica();
    }

    /// Brings raft-rs's members in line with the configuration in force, the role and the promotion.
    fn sync_members(&mut self) {
        let leads = self.role.current(&self.replica).leads();
        for id in self.replica.sync_members(leads, self.changes.promoted()) {
            if let Some(leadership) = self.leader.current_mut() {
                leadership.handle_added(id);
            }
            self.replica.end_snapshot_pauses(|peer, _| peer == id);
        }
        self.observe_replica();
    }

    /// Whether this node may start an election. Its log and vote must be durable, as raft-rs assumes, and its disk must
    /// not be full. It must also have no lost entries, and be able to serve clients.
    fn is_settled(&self) -> bool {
        self.replica.raw().is_some_and(|raw| raw.raft.raft_log.unstable_entries().is_empty())
            && self.persistence.is_idle()
            && !self.role.is_disk_full()
            && !self.role.declines()
            && !self.follower.divergence().is_outvoted(&self.replica, self.clock.now())
            && !self.is_installing()
            && !self.stalls.is_blocked()
            && self.lacks().is_none()
            && self.applied_index() <= self.last_index()
    }
}

/// Getters, available at any time.
impl Consensus {
    /// Whether this seeded bug is enabled. Always false outside tests.
    pub(crate) fn has_bug(&self, bug: SeededBug) -> bool {
        self.replica.has_bug(bug)
    }

    /// Whether this node leads: it may serve reads once [`Consensus::has_applied_own_term`].
    pub fn is_leader(&self) -> bool {
        self.replica.is_running() && self.role.current(&self.replica).leads()
    }

    /// Whether this node leads and accepts proposals now. It accepts none during a transfer, or after proposing its own
    /// demotion or removal.
    pub fn takes_proposals(&self) -> bool {
        self.may_propose().is_ok()
    }

    /// Payloads that are not needed any more, to drop on a background thread.
    pub fn take_garbage(&mut self) -> Vec<Payload> {
        self.replica.log_mut().map_or_else(Vec::new, LogView::take_garbage)
    }

    pub fn has_garbage(&self) -> bool {
        self.replica.log().is_some_and(LogView::has_garbage)
    }

    /// The leader, as far as known.
    pub fn leader(&self) -> Option<NodeId> {
        self.replica.raw()?;
        match self.role.current(&self.replica) {
            ElectionState::Leader(_) => Some(self.replica.id()),
            ElectionState::Follower(_, leader) => leader,
        }
    }

    /// The leader's ID and address. The address that the leader reported when it connected is preferred, because the
    /// one in the configuration may be outdated.
    pub fn leader_and_address(&self) -> Option<(NodeId, &str)> {
        let id = self.leader()?;
        let own = (id == self.replica.id()).then_some(&self.replica.config().address);
        let listed = || self.configuration().get(id).map(|server| &server.address);
        own.or_else(|| self.addresses.of_caller(id)).or_else(listed).map(|address| (id, address.as_str()))
    }

    /// The current term.
    pub fn term(&self) -> Term {
        match (self.replica.raw(), self.role.announced()) {
            (Some(raw), _) => Term(raw.raft.term),
            (None, ElectionState::Leader(term) | ElectionState::Follower(term, _)) => term,
        }
    }

    /// The index of the last entry, durable or not.
    pub fn last_index(&self) -> Index {
        self.replica.raw().map_or(self.application.handed_out(), |raw| Index(raw.raft.raft_log.last_index()))
    }

    /// The index up to which entries are known to be committed.
    pub fn commit_index(&self) -> Index {
        self.replica.raw().map_or(self.application.handed_out(), |raw| Index(raw.raft.raft_log.committed))
    }

    /// The last entry that is committed, and durable here. A snapshot may cover no more.
    pub fn durable_commit_index(&self) -> Index {
        self.replica.durable_commit_index()
    }

    /// Whether applied entries may never become durable on this node, because writing them failed and no leader has
    /// replicated and committed them here again. An unavailable node cannot know, and assumes so.
    pub fn may_lack_applied(&self) -> bool {
        self.applied_index() > self.replica.commit_index()
    }

    /// The index up to which entries are applied.
    pub fn applied_index(&self) -> Index {
        self.application.applied()
    }

    /// Whether this leader has applied an entry of its own term. Until then, its state may lack writes that an earlier
    /// leader acknowledged.
    pub fn has_applied_own_term(&self) -> bool {
        self.role.may_read(&self.replica, self.application.applied())
    }

    /// The term of an entry of the log, or of the one before its first.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.replica.term_at(index)
    }

    /// The kind and the payload's length of an entry in the log.
    pub fn entry_shape(&self, index: Index) -> Option<(EntryKind, usize)> {
        self.replica.log()?.shape_at(index)
    }

    /// The first index that the log in memory knows.
    pub fn first_index(&self) -> Index {
        Index(self.replica.log().map_or(0, LogView::first))
    }

    /// An entry of the log, if its payload is in memory.
    pub fn cached_entry(&self, index: Index) -> Option<Entry> {
        self.replica.log()?.entry(index)
    }

    /// The newest snapshot that this log knows of.
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.replica.log()?.snapshot_meta()
    }

    /// Bytes of payload in memory.
    pub fn cached_bytes(&self) -> usize {
        self.replica.log().map_or(0, LogView::cached_bytes)
    }

    /// Bytes of the payloads of all entries that the log still has.
    pub fn log_bytes(&self) -> u64 {
        self.replica.log().map_or(0, LogView::kept_bytes)
    }

    /// The configuration in force: the newest in the log.
    pub fn configuration(&self) -> &Configuration {
        self.replica.configuration()
    }

    /// The configuration that a snapshot taken now, at the applied index, has to carry.
    pub fn committed_configuration(&self) -> &Placed {
        if self.has_bug(SeededBug::UncommittedSnapshot) {
            return self.replica.configurations().in_force();
        }
        self.replica.configurations().committed()
    }

    /// Whether the configuration in force is not committed yet.
    pub fn has_pending_change(&self) -> bool {
        self.replica.configurations().is_pending()
    }

    /// Whether this node is the only voter, in both the committed configuration and the one in force.
    pub fn is_only_voter(&self) -> bool {
        self.replica.is_only_voter()
    }

    /// The reason why this node is unavailable, if it is.
    pub fn unavailable(&self) -> Option<&str> {
        self.replica.unavailable()
    }

    /// Whether any disk write is outstanding.
    pub fn is_persisting(&self) -> bool {
        !self.persistence.is_idle()
    }

    /// Whether a snapshot is being installed.
    pub fn is_installing(&self) -> bool {
        self.follower.is_installing()
    }

    /// The last entry that this node had and lost, while its log is shorter than that.
    pub fn lacks(&self) -> Option<(Term, Index)> {
        self.replica.lacks()
    }

    /// On a follower: the latest time such that everything committed by then is known to be applied here. It is
    /// accurate to about an election timeout.
    pub fn up_to_date_at(&self) -> Option<Time> {
        if self.may_lack_applied() { None } else { self.follower.up_to_date_at() }
    }

    /// When this process's promises not to vote expire. A stopping node waits until then, because the next process on
    /// its directory may run a library that votes at once.
    pub fn promised_until(&self) -> Time {
        self.elections.promise().own_end()
    }
}

/// The parts, for tests that look inside or set up rare states.
#[cfg(test)]
impl Consensus {
    pub(super) fn replica(&self) -> &RaftReplica {
        &self.replica
    }

    pub(super) fn replica_mut(&mut self) -> &mut RaftReplica {
        &mut self.replica
    }

    pub(super) fn leadership(&self) -> Option<&super::leader::Leadership> {
        self.leader.current()
    }

    pub(super) fn leading(&mut self) -> (&mut super::leader::Leadership, &RaftReplica) {
        (self.leader.current_mut().unwrap(), &self.replica)
    }

    pub(super) fn follower(&self) -> &Follower {
        &self.follower
    }

    pub(super) fn persistence(&self) -> &Persistence {
        &self.persistence
    }

    pub(super) fn application(&self) -> &Application {
        &self.application
    }

    pub(super) fn may_vote(&self, now: Time) -> bool {
        !self.elections.promise().holds(now)
    }

    pub(super) fn forget_promise(&mut self) {
        *self.elections.promise_mut() = Promise::default();
    }
}
