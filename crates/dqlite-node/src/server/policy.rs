//! The options that need more than their row in the table: values that the library gets in another form, and the
//! numbers of voters and stand-bys, which a new node takes from its cluster.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context;
use dqlite_settings::{
    FAILURE_DOMAIN, FAILURE_DOMAIN_NAME, LOG_LEVEL, MEMORY_MIB, METRICS, ROLE_GRACE, ROLE_GRACE_MS,
    ROLES_MAX, SERVER_REFRESH_MS, STANDBYS, VOTERS,
};
use dqlite_wire::{Cluster, Error, Role, with_port};

use super::memory;
use crate::library;
use crate::settings::Options;
use crate::terminal::log;

/// How long a new node looks for the leader that tells it the numbers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

impl Options {
    /// Checks the values, and passes them to the library. Call this before there are threads.
    pub fn apply(&self) -> anyhow::Result<()> {
        self.check()?;
        log::configure(self.given(&LOG_LEVEL));
        let metrics = self.text(&METRICS);
        // The library would start all the same, and only its log would tell.
        if let Some(address) = metrics.filter(|it| !matches!(*it, "" | "off") && !it.starts_with('@')) {
            TcpListener::bind(with_port(address))
                .with_context(|| format!("--metrics: cannot listen on {address}"))?;
        }
        memory::apply(self.given(&MEMORY_MIB))?;
        self.export();
        if metrics == Some("off") {
            library::set_variable(METRICS.variable, "");
        }
        if let Some(code) = self.given(&FAILURE_DOMAIN_NAME) {
            library::set_variable(FAILURE_DOMAIN.variable, &code.to_string());
        }
        let set =
            if self.given(&ROLE_GRACE).is_some() { library::set_variable } else { library::set_default };
        set(ROLE_GRACE_MS.variable, &(self.number(&ROLE_GRACE) * 1000).to_string());
        library::set_default(SERVER_REFRESH_MS.variable, "5000");
        Ok(())
    }

    /// The wanted numbers of voters and stand-bys.
    pub fn counts(&self) -> (u32, u32) {
        let count = |setting| u32::try_from(self.number(setting)).unwrap_or(ROLES_MAX);
        (count(&VOTERS), count(&STANDBYS))
    }

    /// Takes the numbers that were not given from the cluster's leader. Else this node would undo them when it leads.
    pub fn adopt_from(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let mut leader = cluster.leader(LEADER_TIMEOUT)?;
        let report = leader.report_if_offered()?;
        let told = |item: &str| report.iter().find(|(name, _)| name == item)?.1.parse().ok();
        match (told("target_voters"), told("target_standbys")) {
            (Some(voters), Some(standbys)) => self.adopt(voters, standbys),
            _ => self.adopt_roles(&leader.servers()?.iter().map(|server| server.role).collect::<Vec<_>>()),
        }
        Ok(())
    }

    /// As [`Self::adopt_from`], where only the roles of the members are known. The cluster may not have its full size.
    pub fn adopt_roles(&mut self, roles: &[Role]) {
        let count = |role| roles.iter().filter(|found| **found == role).map(|_| 1).sum::<u32>();
        let (voters, standbys) = Self::default().counts();
        self.adopt(count(Role::Voter).max(voters), count(Role::StandBy).max(standbys));
    }

    fn adopt(&mut self, voters: u32, standbys: u32) {
        let before = self.counts();
        // With an even number, one voter is missing.
        for (setting, count) in [(&VOTERS, voters | 1), (&STANDBYS, standbys)] {
            if self.given(setting).is_none() {
                self.set(setting, count.min(ROLES_MAX));
            }
        }
        let (voters, standbys) = self.counts();
        if (voters, standbys) != before {
            log::info(format_args!(
                "as in its cluster, the node has --voters {voters} --standbys {standbys}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_keeps_its_voters_unless_the_option_is_given() {
        for (given, voters, wanted) in [("", 1, 3), ("", 3, 3), ("", 4, 5), ("", 5, 5), ("voters = 3", 5, 3)]
        {
            let mut options: Options = toml::from_str(given).unwrap();
            options.adopt_roles(&vec![Role::Voter; voters]);
            assert_eq!(options.counts(), (wanted, 3), "{given}, {voters}");
        }
    }
}
