//! The leader's side of read leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pace::{Pace, Positions};
use crate::base::{Index, NodeId, Time, limits};
use crate::codec::peer::ReadLeaseGrant;
use crate::consensus::SeededBug;
use crate::consensus::replica::RaftReplica;

const VOTERS_MIN: usize = 3;

/// Limit for the leases of one member. It has several after a restart, or if a message was lost.
const LEASES_MAX: usize = 4;

/// The read leases of one leadership.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Grants {
    /// The expiry of each lease. The key includes the lease ID, so that a delayed return cannot end a newer lease.
    ends: BTreeMap<(NodeId, u32), Time>,
    unsent: BTreeMap<NodeId, ReadLeaseGrant>,
    /// The measured pace of each holder, of the leader while there are holders, and of nodes that recently delayed
    /// commits.
    paces: BTreeMap<NodeId, Pace>,
    /// The commit index that the holders were sent.
    announced: Index,
}

impl Grants {
    /// When the last lease ends; `None` if there are no leases.
    pub(in crate::consensus) fn end(&self) -> Option<Time> {
        self.ends.values().copied().max()
    }

    pub(in crate::consensus) fn holders(&self) -> BTreeSet<NodeId> {
        self.ends.keys().map(|(holder, _)| *holder).collect()
    }

    /// Whether [`Self::advance`] has nothing to do.
    pub(in crate::consensus) fn is_idle(&self) -> bool {
        self.ends.is_empty() && self.paces.is_empty()
    }

    /// Whether this member is too slow for a lease, or this leader's disk for any.
    pub(in crate::consensus) fn is_slow(&self, id: NodeId) -> bool {
        self.paces.get(&id).is_some_and(Pace::is_slow)
    }

    /// Whether the node has been slow for longer than a single stall would explain.
    pub(in crate::consensus) fn stays_slow(&self, id: NodeId) -> bool {
        self.paces.get(&id).is_some_and(Pace::stays_slow)
    }

    /// Whether this member may hold a lease, if the leader has its own.
    pub(in crate::consensus) fn admits(&self, replica: &RaftReplica, member: NodeId) -> bool {
        replica.configuration().voters().count() >= VOTERS_MIN
            && (!replica.configurations().is_pending() || replica.has_bug(SeededBug::ReadLeaseDuringChange))
            && !self.is_slow(member)
            && !self.is_slow(replica.id())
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

    /// Marks a returned lease as expired, so that the next [`Self::advance`] drops it.
    pub(in crate::consensus) fn handle_return(&mut self, holder: NodeId, id: u32) {
        self.ends.entry((holder, id)).and_modify(|end| *end = Time(0));
    }

    pub(in crate::consensus) fn handle_round_trip(&mut self, id: NodeId, time: Duration) {
        if let Some(pace) = self.paces.get_mut(&id) {
            pace.handle_round_trip(time);
        }
    }

    /// Resets the member's measurements, since it may have restarted with another disk or without readers.
    pub(in crate::consensus) fn handle_connected(&mut self, id: NodeId) {
        self.paces.remove(&id);
    }

    /// Drops the leases that have ended, and sends a new commit index to the holders. Returns the holders to revoke.
    pub(in crate::consensus) fn advance(&mut self, replica: &mut RaftReplica, now: Time) -> BTreeSet<NodeId> {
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
        self.judge(replica, now)
    }

    pub(in crate::consensus) fn poll_timeout(&self) -> Option<Time> {
        self.ends.values().copied().chain(self.paces.values().filter_map(Pace::poll_timeout)).min()
    }

    /// Updates all measurements. Returns the holders that have just become slow, or all holders if the leader has.
    fn judge(&mut self, replica: &RaftReplica, now: Time) -> BTreeSet<NodeId> {
        let holders = self.holders();
        let leader = replica.id();
        if !holders.is_empty() && !replica.has_bug(SeededBug::SlowHolderKeepsLease) {
            for id in holders.iter().copied().chain([leader]) {
                self.paces.entry(id).or_insert_with(|| Pace::new(now));
            }
        }
        let mut revoked = BTreeSet::new();
        self.paces.retain(|&id, pace| {
            let delays_commits = holders.contains(&id) || (id == leader && !holders.is_empty());
            let positions = Positions {
                last: replica.last_index(),
                majority: replica.stored_by_majority(),
                stored: replica.stored_by(id),
            };
            let was_slow = pace.is_slow();
            pace.update(positions, delays_commits, now);
            if pace.is_slow() != was_slow {
                log_change(id, id == leader, pace.is_slow());
            }
            if pace.is_slow() && !was_slow {
                revoked.extend(holders.iter().filter(|holder| id == leader || id == **holder));
            }
            delays_commits || (pace.has_debt() && replica.progress(id).is_some())
        });
        revoked
    }
}

fn log_change(id: NodeId, leads: bool, is_slow: bool) {
    match (leads, is_slow) {
        (false, true) => {
            log::warn!("commits have waited for node {id}: it gets no read lease until it keeps up")
        }
        (true, true) => log::warn!(
            "commits have waited for this leader's disk: it grants no read lease until it keeps up"
        ),
        (false, false) => log::info!("node {id} keeps up again, and may hold a read lease"),
        (true, false) => log::info!("this leader's disk keeps up again, so it grants read leases"),
    }
}
