//! Requests the voters' reports, from which a leader learns whether another voter should lead.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::unbounded;

use super::{DescribeClient, collect};
use crate::base::NodeId;
use crate::base::health::ProblemKind;
use crate::codec::client::report::{Report, item};
use crate::codec::membership::Server;
use crate::roles::{LeadPreference, LeadWish, VoterReport};
use crate::runtime::cluster::client::Client;

impl DescribeClient {
    /// The reports that arrive in time. Those of the C library and of releases before 7 are left out. Blocks meanwhile.
    pub fn voter_reports(&self, voters: &[Server], timeout: Duration) -> BTreeMap<NodeId, VoterReport> {
        let budget = self.budget(timeout);
        let (sender, reports) = unbounded();
        let start = |voter: &Server| {
            let request = self.begin(&voter.address)?;
            let id = voter.id;
            let sender = sender.clone();
            let budget = budget.clone();
            let started = self.spawn(move |describe, _call| {
                let outcome = describe.ask_member(id, request, &budget, Client::node_report);
                // The receiver may have timed out.
                let _ = sender.send((id, outcome.and_then(|it| voter_report(id, &it.ok()?))));
            });
            started.ok()
        };
        let mut expected = voters.iter().filter_map(start).count();
        collect(&reports, &mut expected, &budget)
    }
}

fn voter_report(id: NodeId, report: &Report) -> Option<VoterReport> {
    // Another node may have got the voter's IP address.
    report.get(item::ID).filter(|found| *found == id.0)?;
    let wish = LeadWish {
        preference: LeadPreference::parse(&report.get(item::LEAD)?)?,
        declines: report.get(item::DECLINES_LEAD) == Some(true),
        chosen_leader: report.get(item::CHOSEN_LEADER).map(NodeId),
    };
    Some(VoterReport {
        wish,
        // A copy of an earlier log does not make it a worse leader.
        is_healthy: report.health().own.iter().all(|it| it.kind() == ProblemKind::DroppedWrites),
        instance: report.get(item::INSTANCE)?,
    })
}
