//! The leader's side of read leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::{Index, NodeId, Time, limits};
use crate::codec::peer::ReadLeaseGrant;
use crate::consensus::SeededBug;
use crate::consensus::replica::RaftReplica;

const VOTERS_MIN: usize = 3;

/// Limit for the leases of one member. It has several after a restart, or if a message was lost.
const LEASES_MAX: usize = 4;

/// A holder for which a commit has waited this long gets no offer for [`EXCLUSION`].
const DELAY_MAX: Duration = Duration::from_millis(200);
const EXCLUSION: Duration = Duration::from_secs(5);

/// The read leases of one leadership.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Grants {
    /// By holder and ID, so that a return which arrives late ends no newer lease.
    ends: BTreeMap<(NodeId, u32), Time>,
    unsent: BTreeMap<NodeId, ReadLeaseGrant>,
    excluded_until: BTreeMap<NodeId, Time>,
    /// An entry whose commit waits for holders, and since when.
    delayed: Option<(Index, Time)>,
    /// The commit index that the holders were sent.
    announced: Index,
}

impl Grants {
    /// When the last lease ends; `None` if none may hold.
    pub(in crate::consensus) fn end(&self) -> Option<Time> {
        self.ends.values().copied().max()
    }

    pub(in crate::consensus) fn holders(&self) -> BTreeSet<NodeId> {
        self.ends.keys().map(|(holder, _)| *holder).collect()
    }

    /// Whether this member may hold a lease, if the leader has its own.
    pub(in crate::consensus) fn admits(&self, replica: &RaftReplica, member: NodeId, now: Time) -> bool {
        replica.configuration().voters().count() >= VOTERS_MIN
            && (!replica.configurations().is_pending() || replica.has_bug(SeededBug::ReadLeaseDuringChange))
            && self.excluded_until.get(&member).is_none_or(|until| *until <= now)
    }

    /// Grants a lease until `end`, when the leader's own ends. The request was made before `now`.
    pub(in crate::consensus) fn grant(
        &mut self,
        replica: &mut RaftReplica,
        holder: NodeId,
        (id, stamp): (u32, u32),
        end: Time,
        now: Time,
    ) {
        if self.ends.keys().filter(|key| key.0 == holder && key.1 != id).count() >= LEASES_MAX {
            return;
        }
        let end = if replica.has_bug(SeededBug::ReadLeaseBeyondLeaders) {
            now.after(limits::PROMISE_MAX)
        } else {
            end
        };
        let known = self.ends.entry((holder, id)).or_default();
        *known = end.max(*known);
        let index =
            if replica.has_bug(SeededBug::GrantWithoutIndex) { Index(0) } else { replica.last_index() };
        let millis = u32::try_from(end.since(now).as_millis()).unwrap_or(0);
        self.unsent.insert(holder, ReadLeaseGrant { id, stamp, index, millis });
        if replica.set_lease_holders(self.holders()) {
            self.announced = Index(0);
        }
    }

    pub(in crate::consensus) fn take_unsent(&mut self, holder: NodeId) -> Option<ReadLeaseGrant> {
        self.unsent.remove(&holder)
    }

    /// The next [`Self::advance`] drops the lease.
    pub(in crate::consensus) fn handle_return(&mut self, holder: NodeId, id: u32) {
        self.ends.entry((holder, id)).and_modify(|end| *end = Time(0));
    }

    /// Drops the leases that have ended, and sends a new commit index to the holders. Returns those to revoke.
    pub(in crate::consensus) fn advance(&mut self, replica: &mut RaftReplica, now: Time) -> BTreeSet<NodeId> {
        let slow = self.exclude_slow_holders(replica, now);
        let before = self.ends.len();
        self.ends.retain(|_, end| now < *end);
        if self.ends.len() < before {
            replica.set_lease_holders(self.holders());
        }
        let committed = replica.commit_index();
        if std::mem::replace(&mut self.announced, committed) < committed {
            for holder in self.holders() {
                if replica.progress(holder).is_some() {
                    replica.call("tell holder", |raw| raw.raft.send_append(holder.0));
                }
            }
        }
        self.delayed = (self.delayed.filter(|(index, _)| committed < *index))
            .or(replica.withheld_commit().map(|index| (index, now)))
            .filter(|_| !self.ends.is_empty());
        slow
    }

    pub(in crate::consensus) fn poll_timeout(&self) -> Option<Time> {
        self.ends.values().copied().chain(self.delayed.map(|(_, since)| since.after(DELAY_MAX))).min()
    }

    /// If the leader's own disk is the slow one, all holders lose their leases.
    fn exclude_slow_holders(&mut self, replica: &RaftReplica, now: Time) -> BTreeSet<NodeId> {
        let Some((index, _)) = self.delayed.take_if(|(_, since)| since.after(DELAY_MAX) <= now) else {
            return BTreeSet::new();
        };
        self.excluded_until.retain(|_, until| now < *until);
        let mut slow = self.holders();
        slow.retain(|id| {
            replica.stored_by(*id).min(replica.stored_by(replica.id())) < index
                && !self.excluded_until.contains_key(id)
                && !replica.has_bug(SeededBug::SlowHolderKeepsLease)
        });
        for id in &slow {
            let awaited = if replica.stored_by(*id) < index { "that node" } else { "the leader's disk" };
            log::warn!(
                "the read lease of node {id} has delayed a commit, which waited for {awaited}: it gets none for {EXCLUSION:?}"
            );
            self.excluded_until.insert(*id, now.after(EXCLUSION));
        }
        slow
    }
}
