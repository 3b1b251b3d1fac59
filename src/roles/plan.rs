//! Rules of role management: which servers change their role, and in which order.
//!
//! The order of promotion matches the C library's, and a C leader leaves the result unchanged, so a mixed cluster does
//! not reassign roles with each new leader. These rules differ:
//! - a voter loses its vote only while there are too many, so its replacement comes first. A voter that is down
//!   costs nothing, and with its vote it can restore a majority when it returns;
//! - an absent server keeps its role as long as it is awaited;
//! - a server may refuse to vote: it is never promoted to a voter, and resigns if it is one;
//! - votes move to failure domains that have too few;
//! - nothing changes while less than a majority of the voters responds: the leader is probably cut off;
//! - the leader always counts as online, weights are compared in full, and all failure domains are counted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{NodeMetadata, NodeView, RoleChange, Targets};
use crate::base::{NodeId, Role};

/// Returns the changes that reach the targets, to be made in order. `awaited` holds the servers that did not respond
/// but may be back soon. All other unresponsive servers count as *gone*.
///
/// Missing voters are chosen from failure domains with few voters, with a low weight, stand-bys before spares.
/// Surplus voters become spares: absent ones first, then in the opposite order, but never `me`, the leader. The
/// same goes for stand-bys, except that one that is gone needs no replacement. No server appears twice.
///
/// If a majority of the voters has responded, that remains true after each change.
pub fn plan(
    servers: &[NodeView],
    awaited: &BTreeSet<NodeId>,
    targets: Targets,
    me: NodeId,
) -> Vec<RoleChange> {
    let mut round = Round::new(servers, awaited, me);
    if !has_majority(&round.servers, |_| true) {
        return Vec::new();
    }
    round.demote_gone_standbys();
    let [voters, standbys] = [Role::Voter, Role::StandBy].map(|role| targets.of(role));
    // A leader that must resign needs a voter to hand over to.
    let must_resign = servers.iter().any(|server| server.id == me && refuses_vote(server));
    let voters = if must_resign { voters.max(2) } else { voters };
    round.demote_surplus(Role::Voter, voters);
    while (round.count(Role::Voter) < voters || round.has_unbalanced_domains()) && round.promote(Role::Voter)
    {
        round.demote_surplus(Role::Voter, voters);
    }
    while round.count(Role::StandBy) < standbys && round.promote(Role::StandBy) {}
    round.demote_surplus(Role::StandBy, standbys);
    round.changes
}

/// The next step by which a voter that must never vote gives up its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resignation {
    /// This voter becomes a stand-by, with or without a replacement.
    Demote(NodeId),
    /// The leader hands over, and the next one demotes it.
    Transfer,
}

/// Decides what the leader `me` does about voters that must never vote, when [`plan`] has no changes. A voter resigns
/// only if a majority of the remaining voters has responded.
pub fn resignation(servers: &[NodeView], me: NodeId) -> Option<Resignation> {
    let can_resign = |server: &&NodeView| {
        let others: Vec<NodeView> = servers.iter().filter(|other| other.id != server.id).copied().collect();
        server.role == Role::Voter && refuses_vote(server) && has_majority(&others, |_| true)
    };
    let next = servers.iter().filter(can_resign).min_by_key(|server| server.id == me)?;
    Some(if next.id == me { Resignation::Transfer } else { Resignation::Demote(next.id) })
}

/// The servers to promote before `me` gives up its vote: one, or more until a majority of the voters is responsive.
/// More can be needed because other nodes may be leaving at the same time, and choose the same successor.
pub fn successors(servers: &[NodeView], me: NodeId) -> Vec<NodeId> {
    let mut others: Vec<NodeView> = servers.iter().filter(|server| server.id != me).copied().collect();
    let mut chosen = Vec::new();
    while (chosen.is_empty() || !has_majority(&others, |_| true))
        && let Some(id) = successor(&others, me)
    {
        others.iter_mut().filter(|server| server.id == id).for_each(|server| server.role = Role::Voter);
        chosen.push(id);
    }
    chosen
}

/// The responsive non-voter that is first in the order of promotion when `me` leaves.
fn successor(servers: &[NodeView], me: NodeId) -> Option<NodeId> {
    let others: Vec<NodeView> = servers.iter().filter(|server| server.id != me).copied().collect();
    let domains = domains(&others, Role::Voter);
    let candidates = others.iter().filter(|server| is_candidate(server, Role::Voter));
    candidates.min_by_key(|server| rank(&domains, server)).map(|server| server.id)
}

/// Whether a majority of the voters responded, without counting `leaving`.
pub fn has_majority_without(servers: &[NodeView], leaving: NodeId) -> bool {
    has_majority(servers, |server| server.id != leaving)
}

fn has_majority(servers: &[NodeView], counts: impl Fn(&NodeView) -> bool) -> bool {
    let voters = || servers.iter().filter(|server| server.role == Role::Voter);
    voters().filter(|server| server.online.is_some() && counts(server)).count() > voters().count() / 2
}

/// Number of servers with one role per failure domain.
type Domains = BTreeMap<u64, usize>;

fn domains(servers: &[NodeView], role: Role) -> Domains {
    let mut domains = Domains::new();
    let having = servers.iter().filter(|server| server.role == role);
    for NodeMetadata { failure_domain, .. } in having.filter_map(|server| server.online) {
        *domains.entry(failure_domain).or_default() += 1;
    }
    domains
}

fn refuses_vote(server: &NodeView) -> bool {
    server.online.is_some_and(|metadata| !metadata.may_vote())
}

/// Whether the server responded, and `role` is a promotion that it accepts.
fn is_candidate(server: &NodeView, role: Role) -> bool {
    server.online.is_some() && server.role > role && !(role == Role::Voter && refuses_vote(server))
}

/// Order of promotion, lowest first: the servers in its failure domain, its weight, and its role.
fn rank(domains: &Domains, server: &NodeView) -> (usize, u64, Role) {
    let NodeMetadata { failure_domain, weight } = server.online.unwrap_or_default();
    (domains.get(&failure_domain).copied().unwrap_or(0), weight, server.role)
}

/// The servers after the changes so far.
struct Round<'a> {
    servers: Vec<NodeView>,
    awaited: &'a BTreeSet<NodeId>,
    me: NodeId,
    changes: Vec<RoleChange>,
}

impl<'a> Round<'a> {
    fn new(servers: &[NodeView], awaited: &'a BTreeSet<NodeId>, me: NodeId) -> Self {
        let mut servers = servers.to_vec();
        for server in servers.iter_mut().filter(|server| server.id == me) {
            server.online = Some(server.online.unwrap_or_default());
        }
        Self { servers, awaited, me, changes: Vec::new() }
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = &NodeView> {
        self.servers.iter().filter(move |server| server.role == role)
    }

    fn is_gone(&self, server: &NodeView) -> bool {
        server.online.is_none() && !self.awaited.contains(&server.id)
    }

    /// Number of servers with this role that are not gone.
    fn count(&self, role: Role) -> usize {
        self.with_role(role).filter(|server| !self.is_gone(server)).count()
    }

    /// Whether a vote could move to a failure domain with at least two voters fewer. The domains of absent voters
    /// are unknown, so all must have responded.
    fn has_unbalanced_domains(&self) -> bool {
        let domains = domains(&self.servers, Role::Voter);
        let most = domains.values().copied().max().unwrap_or(0);
        let mut candidates = self.servers.iter().filter(|server| is_candidate(server, Role::Voter));
        self.with_role(Role::Voter).all(|server| server.online.is_some())
            && candidates.any(|server| rank(&domains, server).0 + 2 <= most)
    }

    fn change(&mut self, id: NodeId, role: Role) {
        self.servers.iter_mut().filter(|server| server.id == id).for_each(|server| server.role = role);
        match self.changes.iter_mut().find(|change| change.id == id) {
            // A surplus voter that becomes a stand-by after all.
            Some(change) => change.role = role,
            None => self.changes.push(RoleChange { id, role }),
        }
    }

    fn demote_gone_standbys(&mut self) {
        let gone = self.with_role(Role::StandBy).filter(|server| self.is_gone(server));
        for id in gone.map(|server| server.id).collect::<Vec<_>>() {
            self.change(id, Role::Spare);
        }
    }

    /// Gives `role` to the first candidate. Returns whether there was one.
    fn promote(&mut self, role: Role) -> bool {
        let domains = domains(&self.servers, role);
        // As in C, the order of the previous promotion decides between equals.
        self.servers.sort_by_key(|server| rank(&domains, server));
        let chosen = self.servers.iter().find(|server| is_candidate(server, role));
        let Some(id) = chosen.map(|server| server.id) else { return false };
        self.change(id, role);
        true
    }

    /// Turns servers with `role` into spares, except the leader, until no more than `wanted` have it.
    fn demote_surplus(&mut self, role: Role, wanted: usize) {
        while self.with_role(role).count() > wanted {
            let domains = domains(&self.servers, role);
            let others = self.with_role(role).filter(|server| server.id != self.me);
            let order = |it: &&NodeView| Reverse((self.is_gone(it), it.online.is_none(), rank(&domains, it)));
            let Some(id) = others.min_by_key(order).map(|server| server.id) else { return };
            self.change(id, Role::Spare);
        }
    }
}

#[cfg(test)]
mod tests;
