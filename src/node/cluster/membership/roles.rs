//! Role management: passes the state of the cluster to `roles`, and its decisions to consensus as changes of members,
//! like those of clients.

use std::collections::BTreeMap;

use super::{ChangeRequester, Membership};
use crate::base::{NodeId, Role, Time};
use crate::consensus::membership::is_voter;
use crate::consensus::{Change, Consensus};
use crate::node::effect::{Effect, Outbox};
use crate::roles::{self, LeadWish, Manager, NodeMetadata, Resignation, Targets};

impl Membership {
    pub fn metadata(&self) -> NodeMetadata {
        self.metadata
    }

    pub fn metadata_mut(&mut self) -> &mut NodeMetadata {
        &mut self.metadata
    }

    pub fn targets(&self) -> Option<Targets> {
        self.manager.targets()
    }

    pub fn replacements(&self) -> impl Iterator<Item = NodeId> {
        self.manager.replacements()
    }

    pub fn may_lack_voter(&self) -> bool {
        self.manager.may_lack_voter()
    }

    pub fn lead_wish(&self, consensus: &Consensus, now: Time) -> LeadWish {
        self.lead.wish(consensus.term(), now)
    }

    /// This node has begun to serve as the leader.
    pub fn handle_serving(&mut self, now: Time) {
        self.lead.handle_elected();
        self.manager.handle_leading(true, now);
    }

    /// Takes the voter that role management prefers as the leader. Pass it to [`Self::move_lead`] once
    /// programs' transactions have drained.
    pub fn take_better_leader(&mut self) -> Option<NodeId> {
        self.better_leader.take()
    }

    pub fn move_lead(&mut self, id: NodeId, consensus: &mut Consensus) {
        match self.transfer(ChangeRequester::Placement, id, consensus) {
            Ok(()) => {
                log::info!("role management: node {id} at {} is preferred as the leader", self.address_of(id))
            }
            Err(refusal) => log::info!("role management: leadership stays here: {}", refusal.text()),
        }
    }

    /// For settings and events that concern role management alone.
    pub fn roles_mut(&mut self) -> &mut Manager {
        &mut self.manager
    }

    /// Metadata of the servers that answered in this round.
    pub fn handle_described(
        &mut self,
        round: u64,
        answers: &BTreeMap<NodeId, NodeMetadata>,
        consensus: &Consensus,
        now: Time,
    ) {
        let members = consensus.configuration();
        let heard = Vec::from_iter(consensus.replicating());
        self.manager
            .set_unheard(members.servers.iter().map(|it| it.id).filter(|id| !heard.contains(id)).collect());
        self.manager.set_lagging(heard.into_iter().filter(|id| consensus.lags(*id)).collect());
        let servers = self.asked.servers.iter().map(|server| roles::NodeView {
            id: server.id,
            role: server.role,
            online: if server.id == self.id { Some(self.metadata) } else { answers.get(&server.id).copied() },
        });
        let servers: Vec<roles::NodeView> = servers.collect();
        // Ignore the round if the members have changed: a server that was never asked must not count as
        // offline.
        self.manager.handle_answers(round, (self.asked == *members).then_some(&servers), now);
    }

    /// Carries out the effects of role management. Returns whether there were any.
    pub fn manage_roles(&mut self, consensus: &mut Consensus, outbox: &mut Outbox, now: Time) -> bool {
        let mut progressed = false;
        while let Some(effect) = self.manager.poll_effect() {
            progressed = true;
            match effect {
                roles::Effect::Ask { round } => {
                    self.asked = consensus.configuration().clone();
                    let others = self.asked.servers.iter().filter(|server| server.id != self.id);
                    let with_reports = self.manager.wants_reports(now);
                    outbox.push(Effect::Describe { round, servers: others.cloned().collect(), with_reports });
                }
                roles::Effect::Assign(roles::RoleChange { id, .. })
                    if self.is_needed_voter(id, consensus) =>
                {
                    log::info!("role management: node {id} keeps its vote: it has no replacement");
                    self.manager.handle_ended(now);
                }
                roles::Effect::Assign(roles::RoleChange { id, role }) => {
                    self.assign(id, role, consensus, now)
                }
                roles::Effect::Resign(Resignation::Demote(id)) => {
                    self.assign(id, Role::StandBy, consensus, now)
                }
                roles::Effect::Resign(Resignation::Transfer) => {
                    log::info!("role management: this node must not vote, so it transfers the leadership");
                    if self.transfer(ChangeRequester::Roles, NodeId(0), consensus).is_err() {
                        self.manager.handle_ended(now);
                    }
                }
                roles::Effect::Forget(id) => self.forget(id, consensus, now),
                roles::Effect::MoveLead(id) => self.better_leader = Some(id),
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
        self.asked.get(id).map_or("an unknown address", |server| &server.address)
    }

    /// Whether demoting this voter would leave too few. The promotion before a demotion may have failed, or a
    /// client may have removed a voter meanwhile.
    fn is_needed_voter(&self, id: NodeId, consensus: &Consensus) -> bool {
        let members = consensus.configuration();
        is_voter(members, id) && members.voters().count() <= self.targets().map_or(0, |it| it.of(Role::Voter))
    }

    fn forget(&mut self, id: NodeId, consensus: &mut Consensus, now: Time) {
        match self.change(ChangeRequester::Roles, &Change::Remove { id }, consensus) {
            Ok(()) => log::warn!(
                "node {id} at {} has been silent for too long, and is removed",
                self.address_of(id)
            ),
            // Another change is in progress. The next check tries again.
            Err(_) => self.manager.handle_ended(now),
        }
    }

    fn assign(&mut self, id: NodeId, role: Role, consensus: &mut Consensus, now: Time) {
        log::info!("role management: node {id} is to become a {}", role.name());
        if let Err(refusal) = self.change(ChangeRequester::Roles, &Change::Assign { id, role }, consensus) {
            log::info!("role management: node {id} keeps its role: {}", refusal.text());
            self.manager.handle_ended(now);
        }
    }
}
