//! Role manager: decides when to check the cluster, and makes one change after another.
//!
//! Only the leader acts. Once a second, [`Effect::Ask`] requests the metadata of all servers, which is passed to
//! [`Manager::handle_answers`]. The resulting changes are emitted as [`Effect::Assign`], each after
//! [`Manager::handle_ended`] for the previous one. An unresponsive server keeps its role for the grace period, which
//! restarts with each new leader. A check that changes no role may remove a silent member, or else move leadership.
//!
//! Invariant: between an `Assign`, a `Resign` or a `Forget` and its end there is no other effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::availability::{Candidates, Replacements, Silences};
use super::placement::{Placement, TransferBackoff};
use super::{
    LeadPreference, NodeMetadata, NodeView, Resignation, RoleChange, Targets, VoterReport, plan, resignation,
};
use crate::base::{NodeId, Role, Time};

/// Time between two checks of the cluster.
const PERIOD: Duration = Duration::from_secs(1);

/// Timeout for the metadata; the requests themselves time out well before.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(15);

/// Time between two attempts of a leader to hand over, since writes wait during each.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);

/// Time between two requests for the voters' reports, which cost more than metadata.
const REPORTS_PERIOD: Duration = Duration::from_secs(10);

/// The most by which one check advances the `observed` clock. A check takes 6 s while a machine is off.
const OBSERVED_GAP_MAX: Duration = Duration::from_secs(7);

/// The operator's settings for role management, other than the numbers of voters and stand-bys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RolePolicy {
    /// How long a member may be silent before it is removed. With `None`, it is never removed.
    pub forget_after: Option<Duration>,
    pub lead: LeadPreference,
}

/// An effect of role management.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Request the metadata of all servers, then call [`Manager::handle_answers`] with this number.
    Ask { round: u64 },
    /// Change a server's role, then call [`Manager::handle_ended`], whatever the result.
    Assign(RoleChange),
    /// Take this step, then call [`Manager::handle_ended`], whatever the result.
    Resign(Resignation),
    /// Remove this silent member, then call [`Manager::handle_ended`], whatever the result.
    Forget(NodeId),
    /// Transfer leadership to this better voter, unless another transfer is wanted.
    MoveLead(NodeId),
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
    policy: RolePolicy,
    /// The earliest time for the next attempt to hand over.
    next_transfer: Time,
    backoff: TransferBackoff,
    seen: Observations,
    round: u64,
    state: State,
    effects: VecDeque<Effect>,
}

/// What this node has found out since it became leader.
#[derive(Debug, Default)]
struct Observations {
    /// Voters and stand-bys that do not respond, and since when.
    absent: BTreeMap<NodeId, Time>,
    candidates: Candidates,
    replacements: Replacements,
    silences: Silences,
    placement: Placement,
    /// Servers that answer, but do not store the leader's entries in time.
    lagging: BTreeSet<NodeId>,
    /// The reports for the check in progress.
    reports: Option<BTreeMap<NodeId, VoterReport>>,
    next_reports: Time,
    last_check: Time,
    /// The clock for silence and health. It stops while nothing is checked, as when the leader's machine is suspended.
    observed: Time,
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
    /// Waits for the current change to end, and holds the remaining ones.
    Changing(VecDeque<RoleChange>),
}

impl Manager {
    /// The manager of server `me`; it does nothing unless `enabled`.
    pub fn new(enabled: bool, me: NodeId, targets: Targets) -> Self {
        let state = if enabled { State::Following } else { State::Off };
        let next_transfer = Time::default();
        Self {
            enabled,
            me,
            targets,
            grace: Duration::ZERO,
            policy: RolePolicy::default(),
            next_transfer,
            backoff: TransferBackoff::default(),
            seen: Observations::default(),
            round: 0,
            state,
            effects: VecDeque::new(),
        }
    }

    /// The wanted numbers of voters and stand-bys; `None` unless this node manages roles.
    pub fn targets(&self) -> Option<Targets> {
        self.enabled.then_some(self.targets)
    }

    /// Sets how long an absent server is awaited.
    pub fn set_grace(&mut self, grace: Duration) {
        self.grace = grace;
    }

    pub fn set_policy(&mut self, policy: RolePolicy) {
        self.policy = policy;
    }

    /// Sets the numbers of voters and stand-bys, from the next check on.
    pub fn set_targets(&mut self, targets: Targets) {
        self.targets = targets;
    }

    /// Sets the servers that do not answer the leader's appends.
    pub fn set_unheard(&mut self, unheard: BTreeSet<NodeId>) {
        self.seen.candidates.set_unheard(unheard);
    }

    /// Sets the servers that do not store the leader's entries in time.
    pub fn set_lagging(&mut self, lagging: BTreeSet<NodeId>) {
        self.seen.lagging = lagging;
    }

    /// This leader adds a member.
    pub fn handle_added(&mut self, id: NodeId) {
        if self.state != State::Off {
            self.seen.replacements.handle_added(id);
        }
    }

    /// This member has said that it runs. It may still be loading its data.
    pub fn handle_heard(&mut self, id: NodeId) {
        self.seen.silences.handle_heard(id);
    }

    /// The members that must not report ready until they are voters, because a voter is or may be down.
    pub fn replacements(&self) -> impl Iterator<Item = NodeId> {
        self.seen.replacements.ids()
    }

    /// Whether the replacements that an earlier leader has named must keep waiting.
    pub fn may_lack_voter(&self) -> bool {
        self.enabled && !self.seen.replacements.are_voters_up()
    }

    /// Whether [`Effect::Ask`] should also request the voters' reports. A preferred leader needs none, since no voter
    /// can rank above it.
    pub fn wants_reports(&self, now: Time) -> bool {
        self.policy.lead < LeadPreference::Prefer && now >= self.seen.next_reports
    }

    /// Takes the voters' reports, before [`Self::handle_answers`] of the same round.
    pub fn handle_reports(&mut self, round: u64, reports: BTreeMap<NodeId, VoterReport>) {
        if self.awaits_answers(round) {
            self.seen.reports = Some(reports);
        }
    }

    /// This server has not caught up in time to become a voter.
    pub fn handle_promotion_failed(&mut self, id: NodeId) {
        self.seen.candidates.handle_failure(id, self.round);
    }

    /// Stops permanently: this node is about to leave, and hands over its role itself.
    pub fn switch_off(&mut self) {
        self.state = State::Off;
        self.effects.clear();
    }

    /// Resumes role management after [`Self::switch_off`], because this node could not leave.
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
        self.seen = Observations::default();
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
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            State::Waiting(until) | State::Asking(until) => Some(until),
            State::Off | State::Following | State::Changing(_) => None,
        }
    }

    /// Takes the metadata of the current configuration's servers; `None` if the configuration has changed
    /// since the request. Results of an earlier round are ignored.
    pub fn handle_answers(&mut self, round: u64, servers: Option<&[NodeView]>, now: Time) {
        if !self.awaits_answers(round) {
            return;
        }
        let reports = self.seen.reports.take();
        let Some(servers) = servers else {
            self.state = State::Waiting(now.after(PERIOD));
            return;
        };
        let awaited = self.note_absences(servers, now);
        let screened = self.seen.candidates.screen(servers, round);
        self.seen
            .replacements
            .handle_check(servers, || plan(&screened, &BTreeSet::new(), self.targets, self.me));
        self.observe(servers, reports.as_ref(), now);
        let changes = plan(&screened, &awaited, self.targets, self.me);
        let is_settled = changes.is_empty();
        self.state = State::Changing(changes.into());
        if is_settled && let Some(step) = self.resign(servers, now).or_else(|| self.forget(servers)) {
            return self.effects.push_back(step);
        }
        if is_settled && reports.is_some() {
            let better = self.seen.placement.better_than(self.policy.lead, self.seen.observed);
            self.effects.extend(self.backoff.choose(&better, now).map(Effect::MoveLead));
        }
        self.handle_ended(now);
    }

    /// A client wants this node to remain the leader. Preferences are ignored until the leader changes.
    pub fn handle_chosen(&mut self) {
        self.seen.placement.handle_chosen();
    }

    fn awaits_answers(&self, round: u64) -> bool {
        matches!(self.state, State::Asking(_)) && round == self.round
    }

    /// Notes who is silent, and who could lead.
    fn observe(&mut self, servers: &[NodeView], reports: Option<&BTreeMap<NodeId, VoterReport>>, now: Time) {
        let seen = &mut self.seen;
        seen.observed = seen.observed.after(now.since(seen.last_check).min(OBSERVED_GAP_MAX));
        seen.last_check = now;
        let unheard = seen.candidates.unheard();
        seen.silences.handle_check(servers, unheard, seen.observed);
        if let Some(reports) = reports {
            seen.placement.handle_reports(reports, self.me, seen.observed);
            seen.next_reports = now.after(REPORTS_PERIOD);
        }
        let keeps_vote =
            |it: &NodeView| it.role == Role::Voter && it.online.is_some_and(NodeMetadata::may_vote);
        let replicates = |id| !unheard.contains(&id) && !seen.lagging.contains(&id);
        seen.placement
            .handle_check(|id| replicates(id) && servers.iter().any(|it| it.id == id && keeps_vote(it)));
    }

    fn resign(&mut self, servers: &[NodeView], now: Time) -> Option<Effect> {
        let step = resignation(servers, self.me)?;
        if step == Resignation::Transfer {
            if now < self.next_transfer {
                return None;
            }
            self.next_transfer = now.after(TRANSFER_PAUSE);
        }
        Some(Effect::Resign(step))
    }

    fn forget(&self, servers: &[NodeView]) -> Option<Effect> {
        let Observations { silences, candidates, observed, .. } = &self.seen;
        silences
            .overdue(servers, candidates.unheard(), self.policy.forget_after?, *observed)
            .map(Effect::Forget)
    }

    /// Records which servers are absent, and returns those that are still within their grace period.
    fn note_absences(&mut self, servers: &[NodeView], now: Time) -> BTreeSet<NodeId> {
        let before = std::mem::take(&mut self.seen.absent);
        for server in servers.iter().filter(|server| server.role != Role::Spare) {
            let since = before.get(&server.id).copied();
            if server.online.is_none() {
                self.seen.absent.insert(server.id, since.unwrap_or(now));
                if since.is_none() {
                    self.effects.push_back(Effect::Absent(server.id));
                }
            } else if since.is_some() {
                self.effects.push_back(Effect::Returned(server.id));
            }
        }
        self.seen
            .absent
            .iter()
            .filter(|(_, since)| now.since(**since) < self.grace)
            .map(|(id, _)| *id)
            .collect()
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
