//! The options that need more than their row in the table: values that the library gets in another form, and the
//! numbers of voters and stand-bys, which a new node takes from its cluster.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context;
use dqlite::admin::SettingValues;
use dqlite_formats::protocol::report::{Item, item};
use dqlite_formats::settings::{
    ALL, FAILURE_DOMAIN, FAILURE_DOMAIN_NAME, LOG_LEVEL, MEMORY_MIB, MEMORY_MIB_MIN, METRICS, ROLE_GRACE,
    ROLE_GRACE_MS, ROLES_MAX, SERVER_REFRESH_MS, STANDBYS, VOTERS,
};
use dqlite_wire::{Cluster, Error, Role, with_port};

use crate::error::{Classify, ErrorKind};
use crate::messages::log;
use crate::platform;
use crate::settings::Options;
use crate::settings::variables::{set_memory, sets_for_library};

/// How long a new node looks for the leader to learn the target numbers of voters and stand-bys.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory that a node needs in addition to its budget, without transactions.
const FIXED_MIB: u64 = 64;

/// The upper bound of the default budget. On 32-bit systems it is the library's default.
const MOST_MIB: u64 = if usize::BITS == 32 { 256 } else { 1 << 20 };

impl Options {
    /// Checks the values, starts the log, and returns the library's settings.
    pub fn apply(&self) -> anyhow::Result<SettingValues> {
        self.check()?;
        log::configure(self.given(&LOG_LEVEL));
        let metrics = self.text(&METRICS);
        // Test the port here: the library would start without it, and only log the failure.
        if let Some(address) = metrics.filter(|it| !matches!(*it, "" | "off") && !it.starts_with('@')) {
            TcpListener::bind(with_port(address))
                .with_context(|| format!("--metrics: cannot listen on {address}"))
                .classify(ErrorKind::Listen)?;
        }
        let mut values = self.for_library();
        apply_memory(&mut values, self.given(&MEMORY_MIB))?;
        if metrics == Some("off") {
            values.set_text(&METRICS, "");
        }
        if let Some(code) = self.given(&FAILURE_DOMAIN_NAME) {
            values.set_number(&FAILURE_DOMAIN, code);
        }
        if self.given(&ROLE_GRACE).is_some() || !sets_for_library(&ROLE_GRACE_MS) {
            values.set_number(&ROLE_GRACE_MS, self.number(&ROLE_GRACE) * 1000);
        }
        if !sets_for_library(&SERVER_REFRESH_MS) {
            values.set_number(&SERVER_REFRESH_MS, 5000);
        }
        for setting in ALL.iter().filter(|it| self.given(it).is_none() && !sets_for_library(it)) {
            if let Some(default) = setting.server_default {
                values.set_number(setting, default);
            }
        }
        Ok(values)
    }

    /// The wanted numbers of voters and stand-bys.
    pub fn counts(&self) -> (u32, u32) {
        let count = |setting| u32::try_from(self.number(setting)).unwrap_or(ROLES_MAX);
        (count(&VOTERS), count(&STANDBYS))
    }

    /// Copies the leader's target numbers of voters and stand-bys, unless they were given. Otherwise this node would
    /// reset them to the defaults when it becomes leader.
    pub fn adopt_from(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let mut leader = cluster.find_leader(LEADER_TIMEOUT)?.connection;
        let report = leader.node_report()?;
        let told = |item: Item<i32>| u32::try_from(report.get(item)?).ok();
        match (told(item::TARGET_VOTERS), told(item::TARGET_STANDBYS)) {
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
        // An even number of voters means that one is missing, so round up.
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

/// Sets the memory budget to `--memory`. The default derives from the cgroup's limit, because exceeding that limit does
/// not fail an allocation: the kernel kills the process.
fn apply_memory(values: &mut SettingValues, given: Option<u64>) -> anyhow::Result<()> {
    if let Some(mib) = given {
        return set_memory(values, mib);
    }
    if let Some(limit) = platform::memory_limit()
        && !sets_for_library(&MEMORY_MIB)
    {
        let limit = limit >> 20;
        let budget = budget_within(limit);
        log::info(format_args!(
            "the cgroup limits memory to {limit} MiB, so the memory budget is {budget} MiB; --memory sets another"
        ));
        values.set_number(&MEMORY_MIB, budget);
    }
    Ok(())
}

/// Half is left to transactions, connections, and the system's cache of the page file.
fn budget_within(limit_mib: u64) -> u64 {
    (limit_mib.saturating_sub(FIXED_MIB) / 2).clamp(MEMORY_MIB_MIN, MOST_MIB)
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

    #[test]
    fn the_default_is_within_the_limit_and_one_that_the_library_takes() {
        assert_eq!([0, 64, 128, 512, u64::MAX].map(budget_within), [16, 16, 32, 224, MOST_MIB]);
    }
}
