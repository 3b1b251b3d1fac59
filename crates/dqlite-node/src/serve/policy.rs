//! Options for the roles of the nodes, their timeouts, NULL in results, and the log.

use std::convert::Infallible;
use std::str::FromStr;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use dqlite_wire::{Cluster, Error, Role};
use serde::{Deserialize, Serialize};

use super::log::{self, Level};
use crate::library;

/// What go-dqlite's `app` package aims at.
const VOTERS: u32 = 3;
const STANDBYS: u32 = 3;

/// Limit for both numbers: the leader sends every write to each of these nodes.
const ROLES_MAX: u32 = 99;

/// Time for a reboot, in seconds. A longer one leaves a cluster without a reserve for longer after a real loss.
const GRACE: u32 = 60;

/// The library's limit, a day.
const GRACE_MAX: u32 = 86_400;

/// The library's limit for the network latency, an hour.
const LATENCY_MS_MAX: u32 = 3_600_000;

/// Limit for the name of a failure domain, in bytes.
const DOMAIN_BYTES_MAX: usize = 255;

/// How long a new node looks for the leader that tells it the numbers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Begins the lines of these options in the kept file. Earlier releases refuse unknown keys, but skip comments.
const KEPT_PREFIX: &str = "#+ ";

/// The keys that release 3 takes from such lines. It refuses others, so they begin with [`LATER_PREFIX`].
const RELEASE_3_KEYS: [&str; 5] = ["voters", "standbys", "failure-domain", "role-grace", "log-level"];
const LATER_PREFIX: &str = "#++ ";

/// The text of a kept file, with these options as keys.
pub fn uncomment(text: &str) -> String {
    text.replace(&format!("\n{KEPT_PREFIX}"), "\n").replace(&format!("\n{LATER_PREFIX}"), "\n")
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[group(skip)]
pub struct Options {
    /// How many nodes vote, an odd number: 3 survive one failure, 5 survive two. The default is 3, or the number of the
    /// cluster that the node joins. Change it on all nodes: the leader's counts
    #[arg(long, value_name = "COUNT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    voters: Option<u32>,
    /// How many further nodes keep the data, ready to replace a voter. The default and changes are as for --voters
    #[arg(long, value_name = "COUNT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    standbys: Option<u32>,
    /// A name or number shared by nodes that may fail together, as in one rack or zone; 0 by default. Votes are spread
    /// over the domains
    #[arg(long, value_name = "NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    failure_domain: Option<FailureDomain>,
    /// How long a node may be down before another one gets its role; 60 by default. Set it on all nodes
    #[arg(long, value_name = "SECONDS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    role_grace: Option<u32>,
    /// The one-way latency between nodes; the election timeout becomes 15 times this. 0, the default, leaves it at
    /// 3 s. Set it on all nodes
    #[arg(long, value_name = "MS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    network_latency: Option<u32>,
    /// Keep this node a stand-by or a spare, as for a remote site or a weak machine. The cluster needs enough other nodes
    /// for its --voters
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL", require_equals = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    never_vote: Option<bool>,
    /// Send NULL in BOOLEAN and date columns as NULL to all clients, not as false or an empty text as the C library does.
    /// Set it on all nodes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL", require_equals = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_nulls: Option<bool>,
    /// The least severe messages to log; info by default
    #[arg(long, value_name = "LEVEL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    log_level: Option<Level>,
}

impl Options {
    /// These options, and those of `other` where these say nothing.
    pub fn or(self, other: Self) -> Self {
        Self {
            voters: self.voters.or(other.voters),
            standbys: self.standbys.or(other.standbys),
            failure_domain: self.failure_domain.or(other.failure_domain),
            role_grace: self.role_grace.or(other.role_grace),
            network_latency: self.network_latency.or(other.network_latency),
            never_vote: self.never_vote.or(other.never_vote),
            exact_nulls: self.exact_nulls.or(other.exact_nulls),
            log_level: self.log_level.or(other.log_level),
        }
    }

    /// The lines for the end of the kept file.
    pub fn kept_lines(&self) -> anyhow::Result<String> {
        let text = toml::to_string(&self.without_defaults())?;
        let is_later =
            |line: &str| line.split_once(" = ").is_some_and(|(key, _)| !RELEASE_3_KEYS.contains(&key));
        let prefix = |line| if is_later(line) { LATER_PREFIX } else { KEPT_PREFIX };
        Ok(text.lines().flat_map(|line| [prefix(line), line, "\n"]).collect())
    }

    /// A kept default would override the library's variable.
    fn without_defaults(&self) -> Self {
        Self {
            voters: self.voters.filter(|count| *count != VOTERS),
            standbys: self.standbys.filter(|count| *count != STANDBYS),
            failure_domain: self.failure_domain.clone().filter(|domain| domain.code() != 0),
            role_grace: self.role_grace.filter(|seconds| *seconds != GRACE),
            network_latency: self.network_latency.filter(|ms| *ms != 0),
            never_vote: self.never_vote.filter(|is_on| *is_on),
            exact_nulls: self.exact_nulls.filter(|is_on| *is_on),
            log_level: self.log_level.filter(|level| *level != Level::Info),
        }
    }

    /// Checks the values, and passes them to the library. Call this before there are threads.
    pub fn apply(&self) -> anyhow::Result<()> {
        self.check()?;
        log::configure(self.log_level);
        if let Some(domain) = &self.failure_domain {
            library::set_variable("LIBDQLITE_FAILURE_DOMAIN", &domain.code().to_string());
        }
        if let Some(ms) = self.network_latency {
            library::set_variable("LIBDQLITE_NETWORK_LATENCY_MS", &ms.to_string());
        }
        for (name, given) in
            [("LIBDQLITE_NEVER_VOTE", self.never_vote), ("LIBDQLITE_EXACT_NULLS", self.exact_nulls)]
        {
            if let Some(is_on) = given {
                library::set_variable(name, if is_on { "1" } else { "0" });
            }
        }
        let set = if self.role_grace.is_some() { library::set_variable } else { library::set_default };
        set("LIBDQLITE_ROLE_GRACE_MS", &(self.role_grace.unwrap_or(GRACE) * 1000).to_string());
        Ok(())
    }

    fn check(&self) -> anyhow::Result<()> {
        let (voters, standbys) = self.counts();
        ensure!(
            voters % 2 == 1 && voters <= ROLES_MAX,
            "--voters: an odd number from 1 to {ROLES_MAX} expected, found {voters}"
        );
        ensure!(standbys <= ROLES_MAX, "--standbys: at most {ROLES_MAX} expected, found {standbys}");
        let grace = self.role_grace.unwrap_or(GRACE);
        ensure!(grace <= GRACE_MAX, "--role-grace: at most {GRACE_MAX} seconds expected, found {grace}");
        let ms = self.network_latency.unwrap_or(0);
        ensure!(ms <= LATENCY_MS_MAX, "--network-latency: at most {LATENCY_MS_MAX} ms expected, found {ms}");
        let bytes = self.failure_domain.as_ref().map_or(1, |domain| domain.0.len());
        ensure!(
            (1..=DOMAIN_BYTES_MAX).contains(&bytes),
            "--failure-domain: 1 to {DOMAIN_BYTES_MAX} bytes expected, found {bytes}"
        );
        Ok(())
    }

    /// The wanted numbers of voters and stand-bys.
    pub fn counts(&self) -> (u32, u32) {
        (self.voters.unwrap_or(VOTERS), self.standbys.unwrap_or(STANDBYS))
    }

    /// Takes the numbers that were not given from the cluster's leader. Else this node would undo them when it leads.
    pub fn adopt_from(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let mut leader = cluster.leader(LEADER_TIMEOUT)?;
        let report = if leader.has_extensions()? { leader.report()? } else { Vec::new() };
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
        self.adopt(count(Role::Voter).max(VOTERS), count(Role::StandBy).max(STANDBYS));
    }

    fn adopt(&mut self, voters: u32, standbys: u32) {
        let before = self.counts();
        // With an even number, one is missing.
        self.voters.get_or_insert((voters | 1).min(ROLES_MAX));
        self.standbys.get_or_insert(standbys.min(ROLES_MAX));
        let (voters, standbys) = self.counts();
        if (voters, standbys) != before {
            log::info(format_args!(
                "as in its cluster, the node has --voters {voters} --standbys {standbys}"
            ));
        }
    }
}

/// The name of a failure domain, or its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "NumberOrName")]
struct FailureDomain(String);

#[derive(Deserialize)]
#[serde(untagged, expecting = "failure-domain: a name, or a number from 0 expected")]
enum NumberOrName {
    Number(u64),
    Name(String),
}

impl From<NumberOrName> for FailureDomain {
    fn from(given: NumberOrName) -> Self {
        match given {
            NumberOrName::Number(number) => Self(number.to_string()),
            NumberOrName::Name(name) => Self(name),
        }
    }
}

impl FromStr for FailureDomain {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl FailureDomain {
    /// The number that the protocol carries. For a name it is the FNV-1a hash, on which all releases must agree.
    fn code(&self) -> u64 {
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.0.parse().unwrap_or_else(|_| self.0.bytes().fold(0xcbf2_9ce4_8422_2325, step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Options {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn a_failure_domain_is_a_number_or_a_name_and_is_kept() {
        for (value, code) in
            [("7", 7), ("'18446744073709551615'", u64::MAX), ("'foobar'", 0x8594_4171_f739_67e8)]
        {
            let options = parse(&format!("failure-domain = {value}"));
            let kept = format!("\n{}", options.kept_lines().unwrap());
            assert_eq!(parse(&uncomment(&kept)), options);
            assert!(kept.parse::<toml::Table>().unwrap().is_empty(), "earlier releases find no key");
            assert_eq!(options.failure_domain.unwrap().code(), code);
        }
    }

    #[test]
    fn release_3_finds_no_later_option_in_the_kept_file() {
        let options = parse("voters = 5\nnetwork-latency = 500");
        let kept = format!("\n{}", options.kept_lines().unwrap());
        assert_eq!(parse(&uncomment(&kept)), options);
        assert_eq!(parse(&kept.replace("\n#+ ", "\n")), parse("voters = 5"));
    }

    #[test]
    fn defaults_are_not_kept() {
        let given = parse(
            "voters = 3\nstandbys = 3\nfailure-domain = 0\nrole-grace = 60\nnetwork-latency = 0\nlog-level = 'info'",
        );
        assert_eq!(given.kept_lines().unwrap(), "");
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for (text, reason) in [
            ("voters = 0", "--voters: an odd number from 1 to 99 expected, found 0"),
            ("voters = 4", "--voters: an odd number from 1 to 99 expected, found 4"),
            ("voters = 101", "--voters: an odd number from 1 to 99 expected, found 101"),
            ("standbys = 100", "--standbys: at most 99 expected, found 100"),
            ("role-grace = 86401", "--role-grace: at most 86400 seconds expected, found 86401"),
            ("network-latency = 3600001", "--network-latency: at most 3600000 ms expected, found 3600001"),
            ("failure-domain = ''", "--failure-domain: 1 to 255 bytes expected, found 0"),
        ] {
            assert_eq!(parse(text).check().unwrap_err().to_string(), reason);
        }
    }

    #[test]
    fn a_cluster_keeps_its_voters_unless_the_option_is_given() {
        for (given, voters, wanted) in [("", 1, 3), ("", 3, 3), ("", 4, 5), ("", 5, 5), ("voters = 3", 5, 3)]
        {
            let mut options = parse(given);
            options.adopt_roles(&vec![Role::Voter; voters]);
            assert_eq!(options.counts(), (wanted, STANDBYS), "{given}, {voters}");
        }
    }
}
