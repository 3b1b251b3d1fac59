//! Role management and handover: passes the state of the cluster to `roles`, and its decisions to consensus
//! as changes of members, like those of clients.

use std::collections::BTreeMap;
use std::time::Duration;

use super::membership::{ChangeRequester, Pending};
use crate::base::{NodeId, Role, Time, limits};
use crate::codec::membership::Configuration;
use crate::consensus::membership::is_voter;
use crate::consensus::{Change, Started};
use crate::node::clients::drain::PlannedTransfer;
use crate::node::core::Core;
use crate::node::effect::{Effect, HandoverStep};
use crate::roles::{self, Manager, NodeMetadata, Readiness, Replication, Resignation, Targets};

/// State of role management on this node.
pub(in crate::node) struct Roles {
    pub(in crate::node) manager: Manager,
    /// The configuration whose servers got the current requests.
    asked: Configuration,
}

impl Roles {
    pub(in crate::node) fn new(manager: Manager) -> Self {
        Self { manager, asked: Configuration::default() }
    }
}

impl Core {
    /// From now on this node chooses the roles of all nodes whenever it leads.
    pub fn enable_role_management(&mut self, targets: Targets, now: Time) {
        let mut manager = Manager::new(true, self.config.consensus.id, targets);
        manager.handle_leading(self.is_ready(), now);
        self.roles = Roles::new(manager);
    }

    /// Sets the numbers of voters and stand-bys that role management aims at.
    pub fn set_role_targets(&mut self, targets: Targets) {
        self.roles.manager.set_targets(targets);
    }

    /// Sets how long role management waits for an absent server before it gives its role to another.
    pub fn set_role_grace(&mut self, grace: Duration) {
        self.roles.manager.set_grace(grace);
    }

    /// Sets the weight that tells leaders whether this node must never vote.
    pub fn set_never_votes(&mut self, never_votes: bool) {
        self.weight = if never_votes { NodeMetadata::NEVER_VOTES } else { 0 };
    }

    fn metadata(&self) -> NodeMetadata {
        NodeMetadata { failure_domain: self.config.failure_domain, weight: self.weight }
    }

    /// The targets as items of the report, from which a new node takes its own.
    pub(in crate::node) fn report_targets(&self) -> impl Iterator<Item = (&'static str, String)> {
        let items = |it: Targets| [("target_voters", it.voters), ("target_standbys", it.standbys)];
        self.roles.manager.targets().into_iter().flat_map(items).map(|(name, it)| (name, it.to_string()))
    }

    /// This node's place in the cluster, for health checks.
    #[must_use]
    pub fn readiness(&self, now: Time) -> Readiness {
        let limit = self.config.consensus.election_timeout * limits::READ_AGE_MAX_ELECTION_TIMEOUTS;
        let is_fresh = self.consensus.up_to_date_at().is_some_and(|at| now.since(at) <= limit);
        let caught_up = if self.is_leading() { self.is_ready() } else { is_fresh && !self.is_installing() };
        let replication = match self.consensus.leader() {
            None => Replication::NoLeader,
            Some(_) if caught_up => Replication::CaughtUp,
            Some(_) => Replication::Behind,
        };
        let members = self.consensus.configuration().servers.iter().map(|it| (it.id, it.role)).collect();
        Readiness {
            id: self.config.consensus.id,
            replication,
            members,
            targets: self.roles.manager.targets(),
            may_vote: self.metadata().may_vote(),
        }
    }

    /// Metadata of the servers that answered in this round; the others are left out.
    pub fn handle_described(&mut self, round: u64, answers: &BTreeMap<NodeId, NodeMetadata>, now: Time) {
        let own = self.metadata();
        let me = self.config.consensus.id;
        let servers = self.roles.asked.servers.iter().map(|server| roles::NodeView {
            id: server.id,
            role: server.role,
            online: if server.id == me { Some(own) } else { answers.get(&server.id).copied() },
        });
        let servers: Vec<roles::NodeView> = servers.collect();
        // A server without a request must not count as offline.
        let current = self.roles.asked == *self.consensus.configuration();
        self.roles.manager.handle_answers(round, current.then_some(&servers), now);
        self.run_until_idle(now);
    }

    /// Carries out the effects of role management.
    pub(in crate::node) fn manage_roles(&mut self, now: Time) -> bool {
        let mut progressed = false;
        while let Some(effect) = self.roles.manager.poll_effect() {
            progressed = true;
            match effect {
                roles::Effect::Ask { round } => {
                    self.roles.asked = self.consensus.configuration().clone();
                    let others = self
                        .roles
                        .asked
                        .servers
                        .iter()
                        .filter(|server| server.id != self.config.consensus.id);
                    let servers = others.cloned().collect();
                    self.effects.push_back(Effect::Describe { round, servers });
                }
                roles::Effect::Assign(roles::RoleChange { id, role }) => self.assign_role(id, role, now),
                roles::Effect::Resign(Resignation::Demote(id)) => self.change_role(id, Role::StandBy, now),
                roles::Effect::Resign(Resignation::Transfer) => self.resign_leadership(now),
                roles::Effect::Absent(id) => {
                    log::warn!("node {id} at {} does not answer", self.address_of(id))
                }
                roles::Effect::Returned(id) => {
                    log::info!("node {id} at {} answers again", self.address_of(id))
                }
            }
        }
        progressed
    }

    fn address_of(&self, id: NodeId) -> &str {
        self.roles.asked.get(id).map_or("an unknown address", |server| &server.address)
    }

    fn assign_role(&mut self, id: NodeId, role: Role, now: Time) {
        let members = self.consensus.configuration();
        let wanted = self.roles.manager.targets().map_or(0, |targets| targets.of(Role::Voter));
        // The promotion before this change may have failed, or a client may have removed a voter meanwhile.
        if is_voter(members, id) && members.voters().count() <= wanted {
            log::info!("role management: node {id} keeps its vote: it has no replacement");
            return self.roles.manager.handle_ended(now);
        }
        self.change_role(id, role, now);
    }

    fn resign_leadership(&mut self, now: Time) {
        log::info!("role management: this node must not vote, so it transfers the leadership");
        match self.consensus.transfer(NodeId(0)) {
            Ok(target) => self.changes.push_back((ChangeRequester::Roles, Pending::Transfer(target))),
            Err(_) => self.roles.manager.handle_ended(now),
        }
    }

    fn change_role(&mut self, id: NodeId, role: Role, now: Time) {
        log::info!("role management: node {id} is to become a {}", role.name());
        let pending = match self.consensus.request_change(&Change::Assign { id, role }) {
            Ok(Started::Entry(index, term)) => Pending::Entry(index, term),
            Ok(Started::Promotion) => Pending::Promotion(id),
            Err(refusal) => {
                log::info!("role management: node {id} keeps its role: {}", refusal.text());
                return self.roles.manager.handle_ended(now);
            }
        };
        self.changes.push_back((ChangeRequester::Roles, pending));
    }

    /// Starts a handover. Role management on this node ends; leadership goes to the voter with the longest log.
    /// [`Effect::Handover`] reports the progress.
    pub fn handle_handover(&mut self, now: Time) {
        self.roles.manager.switch_off();
        if self.defers_transfer(PlannedTransfer::Handover, now) {
            return;
        }
        let me = self.config.consensus.id;
        let configuration = self.consensus.configuration().clone();
        let alone = configuration.voters().all(|server| server.id == me);
        if alone || !is_voter(&configuration, me) || self.unavailable().is_some() {
            self.effects.push_back(Effect::Handover(HandoverStep::Impossible));
        } else if !self.is_leading() {
            self.effects.push_back(Effect::Handover(HandoverStep::Begun(configuration)));
            self.report_leader();
        } else {
            match self.consensus.transfer(NodeId(0)) {
                Ok(target) => {
                    self.effects.push_back(Effect::Handover(HandoverStep::Begun(configuration)));
                    self.changes.push_back((ChangeRequester::Handover, Pending::Transfer(target)));
                }
                Err(refusal) => {
                    log::warn!("leadership was not transferred: {}", refusal.text());
                    self.effects.push_back(Effect::Handover(HandoverStep::Impossible));
                }
            }
        }
        self.run_until_idle(now);
    }

    /// The handover has failed, so the node may go on: role management goes on too.
    pub fn handle_handover_failed(&mut self, now: Time) {
        self.roles.manager.switch_on(self.is_ready(), now);
        self.run_until_idle(now);
    }

    /// The leadership transfer has ended: reports the leader.
    pub(in crate::node) fn report_leader(&mut self) {
        let leader = self.consensus.leader_place().filter(|(id, _)| *id != self.config.consensus.id);
        let step = HandoverStep::Ended { leader: leader.map(|(_, address)| address.to_owned()) };
        self.effects.push_back(Effect::Handover(step));
    }
}
