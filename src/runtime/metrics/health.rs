//! Health checks: the answers to `/livez` and `/readyz`.

use std::sync::{Arc, Mutex};

use super::{StatsReport, StatsSource};
use crate::base::lock;
use crate::roles::{Listed, MemberRoles, Targets};

/// The members as the leader listed them at a managed server's last refresh. A spare gets no messages, and has no
/// other sign of a leader.
#[derive(Clone, Debug, Default)]
pub struct LeaderList(Arc<Mutex<Option<Listed>>>);

impl LeaderList {
    /// Stores the leader's answer; `None` if no leader was reached.
    pub fn set(&self, answer: Option<(MemberRoles, Option<Targets>)>) {
        *lock(&self.0) = answer.map(|(members, targets)| Listed { members, targets });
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

impl StatsSource {
    /// Checks that the node works, with or without its cluster.
    ///
    /// # Errors
    /// The reason why it needs a restart.
    pub fn check_live(&self) -> Result<(), String> {
        available(self.ask().as_ref()).map(drop)
    }

    /// Checks that the node does its part for the cluster.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check_ready(&self) -> Result<(), String> {
        self.ready_by(self.ask().as_ref())
    }

    pub(super) fn ready_by(&self, report: Option<&StatsReport>) -> Result<(), String> {
        lock(&self.meters.not_ready.0).clone().map_or(Ok(()), Err)?;
        let listed = lock(&self.meters.leader_list.0);
        available(report)?.readiness.check(listed.as_ref()).map_err(str::to_owned)
    }
}

fn available(report: Option<&StatsReport>) -> Result<&StatsReport, String> {
    let report = report.ok_or("it does not answer")?;
    report.stats.unavailable.clone().map_or(Ok(report), Err)
}
