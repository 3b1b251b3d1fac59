//! Leader placement: when a leader transfers leadership to a voter with a better [`LeadPreference`].
//!
//! Each such transfer goes to a strictly better voter, so they cannot form a cycle on their own. [`TransferBackoff`]
//! limits them if something else keeps taking leadership away from that voter.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::{LeadPreference, LeadWish};
use crate::base::{NodeId, Time};

/// How long a voter must have been healthy.
const HEALTHY_FOR: Duration = Duration::from_secs(60);

/// The pause after a transfer: the first, and the longest.
const PAUSES: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));

/// The parts of a voter's report that the leader uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterReport {
    pub wish: LeadWish,
    /// The voter reports no problems.
    pub is_healthy: bool,
    /// Differs after each restart, which may fall between two checks.
    pub instance: u64,
}

/// What one leader knows of the other voters.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// The voters that could lead, each with its last report and the time since which it has been healthy.
    healthy: BTreeMap<NodeId, (VoterReport, Time)>,
    /// The former leader, if it reports that a client chose the current one.
    chosen_through: Option<NodeId>,
    /// A client explicitly chose this node as the leader.
    is_chosen: bool,
}

impl Placement {
    /// Takes the reports of all voters that sent one to the leader `me`.
    pub fn handle_reports(&mut self, reports: &BTreeMap<NodeId, VoterReport>, me: NodeId, now: Time) {
        let naming = reports.iter().find(|(_, it)| it.wish.chosen_leader == Some(me)).map(|(id, _)| *id);
        self.chosen_through = naming.or(self.chosen_through.filter(|id| !reports.contains_key(id)));
        let before = std::mem::take(&mut self.healthy);
        for (id, report) in reports.iter().filter(|(_, it)| it.is_healthy && !it.wish.declines) {
            let same_run = before.get(id).filter(|(last, _)| last.instance == report.instance);
            self.healthy.insert(*id, (*report, same_run.map_or(now, |(_, since)| *since)));
        }
    }

    pub fn handle_chosen(&mut self) {
        self.is_chosen = true;
    }

    /// Takes the leader's own view of the voters, at each check.
    pub fn handle_check(&mut self, is_fit: impl Fn(NodeId) -> bool) {
        self.healthy.retain(|id, _| is_fit(*id));
    }

    /// The voters that should lead instead of a leader with this preference, the best first.
    pub fn better_than(&self, own: LeadPreference, now: Time) -> Vec<NodeId> {
        if self.is_chosen || self.chosen_through.is_some() {
            return Vec::new();
        }
        let mut better = Vec::from_iter(&self.healthy);
        better
            .retain(|(_, (report, since))| report.wish.preference > own && now.since(*since) >= HEALTHY_FOR);
        better.sort_by_key(|(_, (report, since))| (Reverse(report.wish.preference), *since));
        better.into_iter().map(|(id, _)| *id).collect()
    }
}

/// Doubles the pause between this node's transfers to one voter, whether they fail or do not last. Outlives leaderships.
#[derive(Debug, Default)]
pub(super) struct TransferBackoff {
    /// The length and the end of each voter's last pause.
    pauses: BTreeMap<NodeId, (Duration, Time)>,
}

impl TransferBackoff {
    /// Chooses the first of these voters whose pause is over, and begins its next one.
    pub fn choose(&mut self, voters: &[NodeId], now: Time) -> Option<NodeId> {
        self.pauses.retain(|_, (_, end)| now.since(*end) < PAUSES.1);
        let id = *voters.iter().find(|id| self.pauses.get(id).is_none_or(|(_, end)| *end <= now))?;
        let pause = self.pauses.get(&id).map_or(PAUSES.0, |(last, _)| (*last * 2).min(PAUSES.1));
        self.pauses.insert(id, (pause, now.after(pause)));
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_a_client_has_named_stays() {
        let wish = LeadWish { preference: LeadPreference::Prefer, ..LeadWish::default() };
        let reports = BTreeMap::from([(NodeId(2), VoterReport { wish, is_healthy: true, instance: 1 })]);
        let mut placement = Placement::default();
        placement.handle_reports(&reports, NodeId(1), Time(0));
        let later = Time(0).after(HEALTHY_FOR);
        assert_eq!(placement.better_than(LeadPreference::Any, later), [NodeId(2)]);
        placement.handle_chosen();
        placement.handle_reports(&reports, NodeId(1), later);
        assert_eq!(placement.better_than(LeadPreference::Any, later), []);
    }
}
