//! Membership changes, promotions and transfers of leadership.
//!
//! A change is one entry with the complete next configuration, and takes effect on the leader when it is appended. It
//! is refused while another change is uncommitted, during a promotion or transfer, and until the leader has committed
//! an entry of its own term. The last rule fixes Raft's known safety bug with single-server changes across terms.

mod commit_time;

use std::time::Duration;

use self::commit_time::CommitTime;
use super::leader::{Leadership, Standing};
use super::membership::{self, CatchUp, ChangeError, Promotion, transfer_target};
use super::other_disks::OtherDisks;
use super::replica::RaftReplica;
use super::{ConsensusError, Reads};
use crate::base::{Index, NodeId, Role, Term, Time};
use crate::codec::membership::Configuration;

/// How many commit times a transfer gets beyond the election timeout. The target needs up to two syncs to catch up, two
/// for its own vote, and two for those of the others. Giving up earlier does not stop its election, but makes it lose.
const TRANSFER_COMMITS: u32 = 6;

/// The limit of that extension, since writes wait during a transfer.
const TRANSFER_EXTENSION_MAX: Duration = Duration::from_secs(60);

/// A membership change that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new node, as a spare.
    Add {
        id: NodeId,
        address: String,
    },
    /// Another role for a node.
    Assign {
        id: NodeId,
        role: Role,
    },
    Remove {
        id: NodeId,
    },
}

impl Change {
    /// The configuration after this change.
    pub(super) fn applied_to(&self, current: &Configuration) -> Result<Configuration, ChangeError> {
        match self {
            Self::Add { id, address } => membership::add(current, *id, address),
            Self::Assign { id, role } => membership::assign(current, *id, *role),
            Self::Remove { id } => membership::remove(current, *id),
        }
    }
}

/// The next step of an accepted change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Started {
    /// This entry was appended; the change is done once it is applied.
    Entry(Index, Term),
    /// The node to promote has to catch up first; [`super::Effect::PromotionEnded`] follows.
    Promotion,
}

/// Leadership is being handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Transfer {
    target: NodeId,
    term: Term,
    begun: Time,
    /// The target has answered since the start, and has not hung. No other gets more time than an election timeout.
    has_answered: bool,
    /// `TimeoutNow` waits for the voters to confirm the release of their promises, but no longer than until this time.
    releases_until: Option<Time>,
}

/// The promotion and the transfer that are under way. Both may outlast raft-rs's leadership for a moment.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    promotion: Option<Promotion>,
    transfer: Option<Transfer>,
    commit_time: CommitTime,
}

impl PendingChanges {
    /// The node that catches up to become a voter.
    pub(super) fn promoted(&self) -> Option<NodeId> {
        self.promotion.map(|promotion| promotion.id)
    }

    /// The node that is to take over leadership.
    pub(super) fn successor(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.target)
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.promotion.is_none() && self.transfer.is_none()
    }

    /// Begins a promotion if `change` makes a voter of a node that lags. Returns whether one has begun.
    pub(super) fn begin_promotion(&mut self, replica: &RaftReplica, change: &Change, now: Time) -> bool {
        let Change::Assign { id, role: Role::Voter } = *change else { return false };
        let lags = replica.stored_by(id) < replica.last_index();
        if lags {
            self.promotion = Some(Promotion::new(id, replica.last_index(), now));
        }
        lags
    }

    /// Ends the promotion if its node has caught up, or with an error if it is too slow. It does nothing during a
    /// transfer, when nothing may be proposed and leadership is likely to end anyway.
    pub(super) fn poll_promotion(
        &mut self,
        replica: &RaftReplica,
        leadership: Option<&Leadership>,
        now: Time,
    ) -> Option<(NodeId, Result<(), ChangeError>)> {
        let promotion = self.promotion.as_mut()?;
        // The new voter also has to store the uncommitted entries.
        if self.transfer.is_some() || !replica.fits_backlog(0) {
            return None;
        }
        let id = promotion.id;
        let timeout = replica.config().election_timeout;
        let stored = replica.stored_by(id);
        if leadership.is_some_and(|leadership| leadership.takes_snapshot(replica, id, now)) {
            promotion.handle_snapshot(None, now);
        } else if leadership.is_some_and(|leadership| leadership.first_in_tail(id).is_some()) {
            promotion.handle_snapshot(Some(stored), now);
        }
        let outcome = match promotion.handle_progress(stored, replica.last_index(), now, timeout) {
            CatchUp::Waiting => return None,
            CatchUp::Ready => Ok(()),
            CatchUp::TooSlow => Err(ChangeError::NoConnection),
        };
        self.promotion = None;
        Some((id, outcome))
    }

    /// Ends the promotion without a result. Returns its node.
    pub(super) fn cancel_promotion(&mut self) -> Option<NodeId> {
        self.promotion.take().map(|promotion| promotion.id)
    }

    pub(super) fn tick(&mut self, replica: &RaftReplica, now: Time) {
        self.commit_time.tick(replica.leads().then(|| replica.last_index()), replica.commit_index(), now);
    }

    /// The longest that a transfer may take at the present speed of the cluster.
    pub(super) fn transfer_timeout(&self, replica: &RaftReplica) -> Duration {
        let extension = self.commit_time.lasting().saturating_mul(TRANSFER_COMMITS);
        replica.config().election_timeout.saturating_add(extension.min(TRANSFER_EXTENSION_MAX))
    }

    fn transfer_deadline(&self, replica: &RaftReplica) -> Option<Time> {
        let transfer = self.transfer?;
        let is_reelected = replica.leads() && replica.term() != transfer.term;
        Some(transfer.begun.after(if transfer.has_answered && !is_reelected {
            self.transfer_timeout(replica)
        } else {
            replica.config().election_timeout
        }))
    }

    pub(super) fn begin_transfer(&mut self, replica: &mut RaftReplica, target: NodeId, now: Time) {
        let releases_until = Some(now.after(replica.config().heartbeat));
        self.transfer =
            Some(Transfer { target, term: replica.term(), begun: now, has_answered: false, releases_until });
        replica.set_commit_urgent(true);
    }

    /// Orders the target of a transfer to take over, once the target and a majority are free to vote. An order that
    /// comes too early is safe, but may fail.
    pub(super) fn advance_transfer(
        &mut self,
        replica: &mut RaftReplica,
        leadership: Option<&Leadership>,
        others: &OtherDisks,
        now: Time,
    ) {
        let Some((deadline, transfer)) = self.transfer_deadline(replica).zip(self.transfer.as_mut()) else {
            return;
        };
        let target = transfer.target;
        transfer.has_answered |= leadership.is_some_and(|it| {
            it.standing_within(replica, target, now.since(transfer.begun), now) > Standing::Hung
        });

        let Some(until) = transfer.releases_until else {
            // raft-rs drops a transfer after an election timeout, when a slow target may still be catching up.
            let is_dropped =
                replica.leads() && replica.raw().is_some_and(|raw| raw.raft.lead_transferee.is_none());
            if is_dropped && deadline.since(now) > replica.config().election_timeout {
                replica.call("transfer", |raw| raw.transfer_leader(target.0));
            }
            return;
        };

        // Followers may still hold read leases, and would miss a successor's writes. The wait for the voters
        // begins only afterwards.
        if leadership.is_some_and(|it| !it.may_release(replica)) {
            transfer.releases_until = Some(now.after(replica.config().heartbeat));
            return;
        }
        // raft-rs waits only for the target, whose election would leave an uncommitted write in doubt.
        let standing = |id| leadership.map_or(Standing::Silent, |it| it.standing(replica, id, now));
        if others.is_commit_pending(replica, standing) {
            return;
        }
        // A slow target is silent while it stores its vote, so only an earlier answer tells it from a dead one.
        if !transfer.has_answered && !self.commit_time.lasting().is_zero() {
            return;
        }

        // Count only responsive voters, since one that is down cannot vote for the target.
        let is_free = |id| leadership.is_some_and(|it| it.is_free(id) && it.is_up(replica, id, now));
        if replica.config().reads == Reads::Quorum
            || now >= until
            || (is_free(target) && replica.is_majority(is_free))
        {
            transfer.releases_until = None;
            if leadership.is_some() {
                replica.call("transfer", |raw| raw.transfer_leader(target.0));
            }
        }
    }

    /// Ends the transfer if another node is the `leader`, the time is over, or this node is unavailable. Returns the
    /// transfer's target.
    pub(super) fn poll_transfer(
        &mut self,
        replica: &mut RaftReplica,
        leader: Option<NodeId>,
        now: Time,
    ) -> Option<NodeId> {
        let deadline = self.transfer_deadline(replica)?;
        let followed = leader.is_some_and(|leader| leader != replica.id());
        let transfer = self.transfer.take_if(|_| followed || now >= deadline || !replica.is_running())?;
        replica.set_commit_urgent(false);
        replica.call("end of transfer", |raw| raw.raft.abort_leader_transfer());
        Some(transfer.target)
    }
}

/// The target of a transfer: voter `wanted`, or for 0 the voter that is up and has the longest log. Voters in `tried` come
/// after all others that are up.
pub(super) fn choose_successor(
    replica: &RaftReplica,
    leadership: Option<&Leadership>,
    wanted: NodeId,
    tried: &[NodeId],
    now: Time,
) -> Result<NodeId, ChangeError> {
    // In an idle cluster a voter that is down has all entries, too.
    let period = 2 * replica.config().heartbeat;
    let standing = |id| leadership.map(|it| it.standing_within(replica, id, period, now));
    let rank = |id| (standing(id), !tried.contains(&id), replica.stored_by(id));
    transfer_target(replica.configuration(), replica.id(), wanted, rank)
}

impl From<ConsensusError> for ChangeError {
    fn from(refused: ConsensusError) -> Self {
        match refused {
            ConsensusError::NotLeader | ConsensusError::Unavailable => Self::NotLeader,
            ConsensusError::ChangePending | ConsensusError::Backlog => Self::InProgress,
            ConsensusError::OutOfSpace => Self::Io,
        }
    }
}
