//! Cluster membership: the next configuration for a request, and the configuration in force.
//!
//! - [`add`], [`assign`], [`remove`] and [`transfer_target`] are pure: a configuration and a request in, the
//!   next configuration out, or the error with the C library's code and text.
//! - [`ConfigurationTracker`] knows the configuration *in force* (the newest in the log: from the append on for a
//!   leader, from persistence on for a follower) and the last *committed* one. Truncation returns to the newest
//!   one that is left in the log.
//! - [`Promotion`] is the wait until a node that is to become a voter has caught up, in rounds.
//!
//! raft-rs gets the result as sets of voters and learners ([`RaftMembers`]). It never sees spares. A leader
//! that removes or demotes itself stays a learner until that entry is applied, since raft-rs panics when a
//! leader is missing from its own tracker.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::limits::CONFIGURATION_BYTES_MAX;
use crate::base::{Index, NodeId, Role, Time};
use crate::codec::membership::{Configuration, Server};

/// The reason why a membership request was refused. The texts are the C library's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// This node does not lead.
    NotLeader,
    /// This node ceased to lead before the request was done.
    LeadershipLost,
    /// Another change is not committed yet, or a promotion is running.
    InProgress,
    /// The id to add belongs to a member.
    IdInUse,
    /// The address to add belongs to a member.
    AddressInUse,
    /// There is no such member, or no other voter.
    NotFound,
    /// The member has this role already, or the cluster would be left without a voter.
    BadRole,
    /// The ID matches no suitable member, or the cluster would be left without a voter.
    BadId,
    /// The node to promote did not catch up in time.
    NoConnection,
    /// The log cannot be written at the moment.
    Io,
    /// The configuration would be too large for a snapshot, from which no node could then start.
    TooLong,
}

impl ChangeError {
    /// The code of the answer to the client.
    pub fn code(self) -> u64 {
        match self {
            Self::NotLeader => 10250,
            Self::LeadershipLost => 10506,
            Self::InProgress => 5,
            Self::IdInUse
            | Self::AddressInUse
            | Self::NotFound
            | Self::BadRole
            | Self::BadId
            | Self::NoConnection
            | Self::Io
            | Self::TooLong => 1,
        }
    }

    /// The text of the answer to the client.
    pub fn text(self) -> &'static str {
        match self {
            Self::NotLeader => "server is not the leader",
            Self::LeadershipLost => "server has lost leadership",
            Self::InProgress => "a configuration change is already in progress",
            Self::IdInUse => "server ID already in use",
            Self::AddressInUse => "server address already in use",
            Self::NotFound => "Resource not found",
            Self::BadRole => "server role is not valid",
            Self::BadId => "server ID is not valid",
            Self::NoConnection => "no connection to remote server available",
            Self::Io => "I/O error",
            Self::TooLong => "server address is not valid: the list of servers would be too long",
        }
    }
}

/// The configuration with one more node, a spare.
///
/// # Errors
/// [`ChangeError::BadId`] for id 0, [`ChangeError::IdInUse`], [`ChangeError::AddressInUse`],
/// [`ChangeError::TooLong`].
pub fn add(current: &Configuration, id: NodeId, address: &str) -> Result<Configuration, ChangeError> {
    if id == NodeId(0) {
        return Err(ChangeError::BadId);
    }
    for server in &current.servers {
        if server.id == id {
            return Err(ChangeError::IdInUse);
        }
        if server.address == address {
            return Err(ChangeError::AddressInUse);
        }
    }
    let mut next = current.clone();
    next.servers.push(Server { id, address: address.to_owned(), role: Role::Spare });
    if next.encode().len() as u64 > CONFIGURATION_BYTES_MAX {
        return Err(ChangeError::TooLong);
    }
    Ok(next)
}

/// The configuration in which node `id` has `role`.
///
/// # Errors
/// [`ChangeError::NotFound`]; [`ChangeError::BadRole`] when it has that role, or is the only voter.
pub fn assign(current: &Configuration, id: NodeId, role: Role) -> Result<Configuration, ChangeError> {
    let server = current.get(id).ok_or(ChangeError::NotFound)?;
    if server.role == role || is_only_voter(current, id) {
        return Err(ChangeError::BadRole);
    }
    let mut next = current.clone();
    next.servers.iter_mut().filter(|server| server.id == id).for_each(|server| server.role = role);
    Ok(next)
}

/// The configuration without node `id`.
///
/// # Errors
/// [`ChangeError::BadId`] when there is no such node, or it is the only voter.
pub fn remove(current: &Configuration, id: NodeId) -> Result<Configuration, ChangeError> {
    if current.get(id).is_none() || is_only_voter(current, id) {
        return Err(ChangeError::BadId);
    }
    let mut next = current.clone();
    next.servers.retain(|server| server.id != id);
    Ok(next)
}

/// The voter to which `me` may hand leadership: `wanted`, or for 0 the one with the highest stored index.
///
/// # Errors
/// [`ChangeError::BadId`] when `wanted` is not another voter; [`ChangeError::NotFound`] when there is none at
/// all.
pub fn transfer_target<K: Ord>(
    current: &Configuration,
    me: NodeId,
    wanted: NodeId,
    stored: impl Fn(NodeId) -> K,
) -> Result<NodeId, ChangeError> {
    let mut others = current.voters().map(|server| server.id).filter(|&id| id != me);
    if wanted == NodeId(0) {
        // `max_by_key` returns the last of equal elements, so include the position to get the first.
        return others
            .enumerate()
            .max_by_key(|&(place, id)| (stored(id), std::cmp::Reverse(place)))
            .map(|(_, id)| id)
            .ok_or(ChangeError::NotFound);
    }
    others.find(|&id| id == wanted).ok_or(ChangeError::BadId)
}

/// Whether `id` is a voter and no other node is.
pub fn is_only_voter(configuration: &Configuration, id: NodeId) -> bool {
    let mut voters = configuration.voters();
    voters.next().is_some_and(|server| server.id == id) && voters.next().is_none()
}

/// Whether `id` is a voter.
pub fn is_voter(configuration: &Configuration, id: NodeId) -> bool {
    configuration.get(id).is_some_and(|server| server.role == Role::Voter)
}

/// How many nodes are voters in one of the two configurations only.
pub(super) fn voters_changed(before: &Configuration, after: &Configuration) -> usize {
    let ids = |configuration: &Configuration| -> BTreeSet<NodeId> {
        configuration.voters().map(|server| server.id).collect()
    };
    ids(before).symmetric_difference(&ids(after)).count()
}

/// A configuration and the index of the entry that holds it; 0 when none does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placed {
    pub configuration: Configuration,
    /// The index of its entry.
    pub index: Index,
}

/// Which configuration is in force, and which is the last committed one.
#[derive(Clone, Debug, Default)]
pub(super) struct ConfigurationTracker {
    /// Configurations before the committed one, oldest first, back to the snapshot's. After a recovery or a rollback, even
    /// one that counts as committed may be cut off.
    earlier: Vec<Placed>,
    committed: Placed,
    /// Configurations of later entries, oldest first. The last one is in force. There can be several if entries are
    /// committed but not yet applied.
    later: VecDeque<Placed>,
    /// Configurations handed out for application, oldest first.
    applying: VecDeque<Placed>,
    had_several_voters: bool,
}

impl ConfigurationTracker {
    pub(super) fn new(in_force: Placed, committed: Placed) -> Self {
        let later = (in_force.index > committed.index).then_some(in_force);
        let had_several_voters = committed.configuration.voters().count() > 1;
        Self { committed, later: later.into_iter().collect(), had_several_voters, ..Self::default() }
    }

    /// Sets the configurations that precede the committed one in the log.
    pub(super) fn after(self, earlier: Vec<Placed>) -> Self {
        Self { earlier, ..self }
    }

    /// A snapshot has the configuration of this entry, so the log is never cut before it.
    pub(super) fn handle_compacted(&mut self, index: Index) {
        self.earlier.retain(|placed| placed.index >= index);
    }

    /// Whether a committed configuration had several voters, as far back as this process has read the log.
    pub(super) fn had_several_voters(&self) -> bool {
        self.had_several_voters
    }

    pub(super) fn in_force(&self) -> &Placed {
        self.later.back().unwrap_or(&self.committed)
    }

    pub(super) fn committed(&self) -> &Placed {
        &self.committed
    }

    /// Whether the configuration in force is not committed yet.
    pub(super) fn is_pending(&self) -> bool {
        !self.later.is_empty()
    }

    /// Whether node `me` may campaign although an uncommitted configuration has removed its vote. It may be the only
    /// node with that entry. Its log is then the longest, no other node can be elected without its vote, and it has to
    /// finish the change itself. Its own vote does not count.
    pub(super) fn may_finish_removal_of(&self, me: NodeId) -> bool {
        self.is_pending()
            && !is_voter(&self.in_force().configuration, me)
            && is_voter(&self.committed.configuration, me)
    }

    /// The members as raft-rs is to know them on node `me`. `promoted` is the node that catches up to become a voter.
    pub(super) fn raft_members(&self, me: NodeId, leads: bool, promoted: Option<NodeId>) -> RaftMembers {
        let myself = (leads || self.may_finish_removal_of(me)).then_some(me);
        RaftMembers::of(&self.in_force().configuration, myself, promoted)
    }

    /// An entry with this configuration was appended (leader) or persisted (follower).
    pub(super) fn handle_stored(&mut self, placed: Placed) {
        if placed.index > self.in_force().index {
            self.later.push_back(placed);
        }
    }

    /// The log was cut from `from` on. Returns whether another configuration came in force.
    pub(super) fn handle_truncated(&mut self, from: Index) -> bool {
        let before = self.in_force().index;
        self.later.retain(|placed| placed.index < from);
        while self.committed.index >= from
            && let Some(earlier) = self.earlier.pop()
        {
            self.committed = earlier;
        }
        self.in_force().index != before
    }

    /// The entry with this configuration is committed and was handed out for application.
    pub(super) fn handle_applying(&mut self, placed: Placed) {
        self.had_several_voters |= placed.configuration.voters().count() > 1;
        self.applying.push_back(placed);
    }

    /// Everything up to `index` is applied. Returns whether a configuration became committed by it.
    pub(super) fn handle_applied(&mut self, index: Index) -> bool {
        let mut moved = false;
        while self.applying.front().is_some_and(|placed| placed.index <= index) {
            if let Some(placed) = self.applying.pop_front()
                && placed.index > self.committed.index
            {
                self.earlier.push(std::mem::replace(&mut self.committed, placed));
                moved = true;
            }
        }
        let committed = self.committed.index;
        self.later.retain(|placed| placed.index > committed);
        moved
    }
}

/// The members as raft-rs knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RaftMembers {
    pub(super) voters: BTreeSet<u64>,
    pub(super) learners: BTreeSet<u64>,
}

impl RaftMembers {
    /// Maps voters to voters and stand-bys to learners, and omits spares. `kept` is this node if raft-rs must track it
    /// regardless, as when it leads. `catching_up` is the node being promoted. Both become learners unless they vote.
    ///
    /// If there is no voter, a nonexistent one is added, because raft-rs refuses to remove the last voter. No node can
    /// be elected either way. This happens with a new node's empty log, and the C library's recovery can write such a
    /// configuration.
    pub(super) fn of(
        configuration: &Configuration,
        kept: Option<NodeId>,
        catching_up: Option<NodeId>,
    ) -> Self {
        let mut members = Self::default();
        for server in &configuration.servers {
            match server.role {
                Role::Voter => members.voters.insert(server.id.0),
                Role::StandBy => members.learners.insert(server.id.0),
                Role::Spare => false,
            };
        }
        for NodeId(id) in [kept, catching_up].into_iter().flatten() {
            if !members.voters.contains(&id) {
                members.learners.insert(id);
            }
        }
        if members.voters.is_empty() {
            members.voters.extend((0..=u64::MAX).rev().find(|id| !members.learners.contains(id)));
        }
        members
    }
}

/// The number of catch-up rounds after which a promotion is abandoned.
const ROUNDS_MAX: u32 = 100;

/// The longest that one round may take.
const ROUND_MAX: Duration = Duration::from_secs(50);

/// The next step of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUp {
    Waiting,
    /// The node has caught up, or nearly, so the change can be proposed.
    Ready,
    /// The promotion must be abandoned.
    TooSlow,
}

/// The progress of a node that catches up in order to become a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Promotion {
    pub(super) id: NodeId,
    round: u32,
    target: Index,
    since: Time,
    /// When the node was last busy with a snapshot, and what it stored then.
    busy: (Time, Index),
    /// The shortest and the longest round, except the first, whose length depends on the size of the databases.
    extremes: Option<(Duration, Duration)>,
}

impl Promotion {
    /// Starts the first round, whose target is the current end of the log.
    pub(super) fn new(id: NodeId, last: Index, now: Time) -> Self {
        Self { id, round: 1, target: last, since: now, busy: (now, Index(0)), extremes: None }
    }

    /// Notes that the node is receiving a snapshot or, if `stored` is set, the entries after one. This time does not
    /// count towards the timeout, because it grows with the databases and a new attempt would start from scratch.
    pub(super) fn handle_snapshot(&mut self, stored: Option<Index>, now: Time) {
        if stored.is_none_or(|stored| stored > self.busy.1) {
            self.busy = (now, stored.unwrap_or(self.busy.1));
        }
    }

    /// Decides the next step, given that the node has stored up to `stored` and the leader's log ends at `last`.
    pub(super) fn handle_progress(
        &mut self,
        stored: Index,
        last: Index,
        now: Time,
        election_timeout: Duration,
    ) -> CatchUp {
        let took = now.since(self.since);
        // A voter that is far behind enlarges the majority without helping it, and could hold up all commits.
        if stored >= self.target {
            // A slow disk never has a quick round. If the rounds neither shrink nor grow, the node keeps up with the log,
            // and waiting would bring it no closer.
            let is_steady =
                self.extremes.is_some_and(|(shortest, longest)| (shortest..=longest).contains(&took));
            if stored >= last || took < election_timeout || is_steady {
                return CatchUp::Ready;
            }
            if self.round < ROUNDS_MAX {
                let (shortest, longest) = self.extremes.unwrap_or((took, took));
                let extremes = (self.round > 1).then_some((shortest.min(took), longest.max(took)));
                *self = Self { round: self.round + 1, target: last, since: now, extremes, ..*self };
                return CatchUp::Waiting;
            }
        }

        if took.min(now.since(self.busy.0)) > ROUND_MAX
            || (self.round >= ROUNDS_MAX && took > election_timeout)
        {
            return CatchUp::TooSlow;
        }
        CatchUp::Waiting
    }
}

#[cfg(test)]
mod tests;
