//! Health checks: the answers to `/livez` and `/readyz`, and the same verdict as metrics.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::text::Exposition;
use super::{Meters, StatsReport, StatsSource, table};
use crate::base::health::{Health, ProblemKind};
use crate::base::{NodeId, Time, lock};
use crate::codec::client::report::{Report, item};
use crate::node::Core;
use crate::roles::{Listed, MemberRoles, Targets};

const NO_ANSWER: &str = "it does not answer";

/// The members as the leader listed them at a managed server's last refresh. A spare gets no messages, and has no
/// other sign of a leader.
#[derive(Clone, Debug, Default)]
pub struct LeaderList(Arc<Mutex<Option<Listed>>>);

impl LeaderList {
    /// Stores the leader's answers to the node `own`, and returns what they mean; `None` if no leader was reached.
    ///
    /// A new leader does not know which nodes the previous leader chose as replacements. So a node that
    /// `was_replacement` stays one until a leader has found all voters up.
    pub fn set(
        &self,
        own: NodeId,
        was_replacement: bool,
        answer: Option<(MemberRoles, Report)>,
    ) -> Option<Listed> {
        let listed = answer.map(|(members, report)| {
            let targets = report.get(item::TARGET_VOTERS).zip(report.get(item::TARGET_STANDBYS));
            Listed {
                members,
                targets: targets.map(|(voters, standbys)| Targets { voters, standbys }),
                is_replacement: report.get(item::REPLACEMENTS).is_some_and(|ids| ids.contains(&own.0))
                    || (was_replacement && report.get(item::MAY_LACK_VOTER) == Some(true)),
            }
        });
        lock(&self.0).clone_from(&listed);
        listed
    }
}

/// The program's own reason why its node is not ready.
#[derive(Clone, Debug, Default)]
pub struct NotReady(Arc<Mutex<Option<String>>>);

impl NotReady {
    /// Sets the reason, or withdraws it.
    pub fn set(&self, reason: Option<String>) {
        *lock(&self.0) = reason;
    }
}

impl Meters {
    /// The node's health, combined from its core, the program and the probes.
    pub fn health(&self, core: &Core, now: Time) -> Health {
        let mut health = core.health(lock(&self.leader_list.0).as_ref(), now);
        health.own.extend(lock(&self.not_ready.0).as_ref().map(|reason| ProblemKind::Held.with(reason)));
        self.probes.add_to(&mut health);
        self.dropped.add_to(&mut health);
        if core.stays_apart() {
            health.own.extend(self.dropped.problem_of_own_log());
        }
        health
    }
}

impl StatsSource {
    /// Checks that the node works, with or without its cluster.
    ///
    /// # Errors
    /// The reason why it needs a restart.
    pub fn check_live(&self) -> Result<(), String> {
        self.ask().ok_or(NO_ANSWER)?.stats.unavailable.map_or(Ok(()), Err)
    }

    /// Checks that the node does its part for the cluster.
    pub fn check_ready(&self) -> Result<(), String> {
        let report = self.probe_and_ask().ok_or(NO_ANSWER)?;
        report.health.unready(report.stats.leads).map_or(Ok(()), |problem| Err(problem.reason()))
    }

    /// Requests a report, and starts a probe of the disk for later ones.
    pub(super) fn probe_and_ask(&self) -> Option<StatsReport> {
        let write = Arc::clone(&self.write_probe);
        self.meters.probes.check_disk(move || write());
        self.ask()
    }
}

/// The metrics of a server that waits for its cluster, and has no node or ID yet.
pub fn waiting_metrics() -> String {
    let mut page = Exposition::default();
    for (name, value) in [("dqlite_up", 0), ("dqlite_ready", 0), ("dqlite_release", crate::codec::RELEASE)] {
        page.add(name, &[("node", "0")], value.into());
    }
    add_problems(&mut page, "0", &Health { own: vec![ProblemKind::NoCluster.into()], ..Health::default() });
    page.render(table::METRICS)
}

pub(super) fn add_problems(page: &mut Exposition, id: &str, health: &Health) {
    for kind in ProblemKind::ALL {
        page.add("dqlite_problem", &[("node", id), ("problem", kind.name())], health.has(*kind).into());
    }
    let members: BTreeSet<_> =
        health.members.iter().map(|(peer, it)| (peer.to_string(), it.kind())).collect();
    for (peer, kind) in members {
        page.add("dqlite_peer_problem", &[("node", id), ("peer", &peer), ("problem", kind.name())], 1);
    }
}
