//! Role manager: decides when to check the cluster, and makes one change after another.
//!
//! Only the leader does anything. It checks the cluster once a second. [`Effect::Ask`] requests the metadata
//! of all servers, and [`Manager::handle_answers`] takes it. The resulting changes come out as
//! [`Effect::Assign`], each after [`Manager::handle_ended`] for the one before. A server that does not respond
//! is awaited for the grace period, counted by each leader anew.
//!
//! Invariant: between an `Assign` or a `Resign` and its end there is no other effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::candidates::Candidates;
use super::{NodeView, Resignation, RoleChange, Targets, plan, resignation};
use crate::base::{NodeId, Role, Time};

/// Time between two checks of the cluster.
const PERIOD: Duration = Duration::from_secs(1);

/// Timeout for the metadata; the requests themselves time out well before.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(15);

/// Time between two attempts of a leader to hand over, since writes wait during each.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);

/// An effect of role management.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Request the metadata of all servers, then call [`Manager::handle_answers`] with this number.
    Ask { round: u64 },
    /// Change a server's role, then call [`Manager::handle_ended`], whatever the result.
    Assign(RoleChange),
    /// Take this step, then call [`Manager::handle_ended`], whatever the result.
    Resign(Resignation),
    /// For the log: this voter or stand-by has ceased to respond.
    Absent(NodeId),
    /// For the log: it responds again.
    Returned(NodeId),
}

/// State of role management on one node.
#[derive(Debug)]
pub struct Manager {
    enabled: bool,
    me: NodeId,
    targets: Targets,
    /// How long an absent server keeps its role although another could take it.
    grace: Duration,
    /// Voters and stand-bys that do not respond, and since when.
    absent: BTreeMap<NodeId, Time>,
    /// The earliest time for the next attempt to hand over.
    next_transfer: Time,
    candidates: Candidates,
    round: u64,
    state: State,
    effects: VecDeque<Effect>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Off,
    /// Another server leads, or none.
    Following,
    /// Waits for the next check.
    Waiting(Time),
    /// Waits for metadata, until this time.
    Asking(Time),
    /// Waits for the end of a change; these come next.
    Changing(VecDeque<RoleChange>),
}

impl Manager {
    /// The manager of server `me`; it does nothing unless `enabled`.
    #[must_use]
    pub fn new(enabled: bool, me: NodeId, targets: Targets) -> Self {
        let state = if enabled { State::Following } else { State::Off };
        let (grace, absent) = (Duration::ZERO, BTreeMap::new());
        let next_transfer = Time::default();
        Self {
            enabled,
            me,
            targets,
            grace,
            absent,
            next_transfer,
            candidates: Candidates::default(),
            round: 0,
            state,
            effects: VecDeque::new(),
        }
    }

    /// The wanted numbers of voters and stand-bys; `None` unless this node manages roles.
    #[must_use]
    pub fn targets(&self) -> Option<Targets> {
        self.enabled.then_some(self.targets)
    }

    /// Sets how long an absent server is awaited.
    pub fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    /// Sets the numbers of voters and stand-bys, from the next check on.
    pub fn set_targets(&mut self, targets: Targets) {
        self.targets = targets;
    }

    /// Sets the servers that do not answer the leader's appends.
    pub fn set_unheard(&mut self, unheard: BTreeSet<NodeId>) {
        self.candidates.set_unheard(unheard);
    }

    /// This server has not caught up in time to become a voter.
    pub fn handle_promotion_failed(&mut self, id: NodeId) {
        self.candidates.handle_failure(id, self.round);
    }

    /// Stops for good: this node is about to leave, and hands over its role itself.
    pub fn switch_off(&mut self) {
        self.state = State::Off;
        self.effects.clear();
    }

    /// This node could not leave after [`Self::switch_off`], so role management goes on.
    pub fn switch_on(&mut self, leading: bool, now: Time) {
        if self.enabled && self.state == State::Off {
            self.state = State::Following;
            self.handle_leading(leading, now);
        }
    }

    /// This node has become leader, or has lost leadership. A change in progress then ends without this
    /// manager.
    pub fn handle_leading(&mut self, leading: bool, now: Time) {
        self.effects.clear();
        self.absent.clear();
        self.candidates = Candidates::default();
        self.state = match &self.state {
            State::Off => return,
            State::Following | State::Waiting(_) | State::Asking(_) | State::Changing(_) if !leading => {
                State::Following
            }
            State::Following | State::Waiting(_) | State::Asking(_) | State::Changing(_) => {
                State::Waiting(now.after(PERIOD))
            }
        };
    }

    /// Handles timeouts.
    pub fn handle_timeout(&mut self, now: Time) {
        match self.state {
            State::Waiting(until) if now >= until => {
                self.round += 1;
                self.state = State::Asking(now.after(ANSWERS_TIMEOUT));
                self.effects.push_back(Effect::Ask { round: self.round });
            }
            State::Asking(until) if now >= until => self.state = State::Waiting(now.after(PERIOD)),
            State::Off | State::Following | State::Waiting(_) | State::Asking(_) | State::Changing(_) => {}
        }
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            State::Waiting(until) | State::Asking(until) => Some(until),
            State::Off | State::Following | State::Changing(_) => None,
        }
    }

    /// Takes the metadata of the current configuration's servers; `None` if the configuration has changed
    /// since the request. Results of an earlier round are ignored.
    pub fn handle_answers(&mut self, round: u64, servers: Option<&[NodeView]>, now: Time) {
        if !matches!(self.state, State::Asking(_)) || round != self.round {
            return;
        }
        let changes = servers.map(|servers| {
            let awaited = self.note_absences(servers, now);
            plan(&self.candidates.screen(servers, round), &awaited, self.targets, self.me)
        });
        let changes = changes.unwrap_or_default();
        let step = servers.filter(|_| changes.is_empty()).and_then(|servers| resignation(servers, self.me));
        self.state = State::Changing(changes.into());
        match step {
            Some(step @ Resignation::Demote(_)) => self.effects.push_back(Effect::Resign(step)),
            Some(step @ Resignation::Transfer) if now >= self.next_transfer => {
                self.next_transfer = now.after(TRANSFER_PAUSE);
                self.effects.push_back(Effect::Resign(step));
            }
            Some(Resignation::Transfer) | None => self.handle_ended(now),
        }
    }

    /// Returns the servers whose grace period runs.
    fn note_absences(&mut self, servers: &[NodeView], now: Time) -> BTreeSet<NodeId> {
        let before = std::mem::take(&mut self.absent);
        for server in servers.iter().filter(|server| server.role != Role::Spare) {
            let since = before.get(&server.id).copied();
            if server.online.is_none() {
                self.absent.insert(server.id, since.unwrap_or(now));
                self.effects.extend(since.is_none().then_some(Effect::Absent(server.id)));
            } else {
                self.effects.extend(since.map(|_| Effect::Returned(server.id)));
            }
        }
        self.absent.iter().filter(|(_, since)| now.since(**since) < self.grace).map(|(id, _)| *id).collect()
    }

    /// The change in progress has ended, with or without success.
    pub fn handle_ended(&mut self, now: Time) {
        let State::Changing(changes) = &mut self.state else { return };
        match changes.pop_front() {
            Some(change) => self.effects.push_back(Effect::Assign(change)),
            None => self.state = State::Waiting(now.after(PERIOD)),
        }
    }

    /// The next effect, if any.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }
}

#[cfg(test)]
mod tests;
