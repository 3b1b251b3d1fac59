//! A node's report: named values, to which each release may add more. Both sides use the typed [`item`]s, so that a
//! misspelt name is not mistaken for an item that an older node lacks.

use std::marker::PhantomData;

use crate::cluster::ClusterIdentity;

use crate::protocol::archived::ArchiveSummary;
use crate::protocol::extension::encode_report;
use crate::protocol::health::{Health, Problem};

/// Flags of the request. Each starts a check in the background.
pub mod check {
    /// Whether the disk completes a write.
    pub const DISK: u64 = 1;
    /// Whether a follower can connect to the voters that do not lead.
    pub const LINKS: u64 = 2;
}

/// The items of a report, which the manual's page on the protocol explains.
pub mod item {
    use super::{ClusterIdentity, Item, Problem};
    use crate::protocol::verify::Check;

    pub const VERSION: Item<String> = Item::new("version");
    pub const RELEASE: Item<u64> = Item::new("release");
    pub const SQLITE: Item<String> = Item::new("sqlite");
    pub const SQLITE_EXTENSIONS: Item<String> = Item::new("sqlite_extensions");
    pub const PAGES: Item<String> = Item::new("pages");
    pub const EMBEDDED: Item<bool> = Item::new("embedded");
    pub const ID: Item<u64> = Item::new("id");
    pub const ROLE: Item<String> = Item::new("role");
    pub const AVAILABLE: Item<bool> = Item::new("available");
    pub const LEADER: Item<u64> = Item::new("leader");
    pub const TERM: Item<u64> = Item::new("term");
    pub const LAST_INDEX: Item<u64> = Item::new("last_index");
    pub const COMMIT_INDEX: Item<u64> = Item::new("commit_index");
    pub const APPLIED_INDEX: Item<u64> = Item::new("applied_index");
    pub const SNAPSHOT_INDEX: Item<u64> = Item::new("snapshot_index");
    pub const LOST_INDEX: Item<u64> = Item::new("lost_index");
    pub const DATABASES: Item<String> = Item::new("databases");
    pub const DATABASE_BYTES: Item<u64> = Item::new("database_bytes");
    pub const SNAPSHOT_BYTES_MAX: Item<u64> = Item::new("snapshot_bytes_max");
    pub const DIRECTORY_BYTES: Item<u64> = Item::new("directory_bytes");
    pub const FREE_BYTES: Item<u64> = Item::new("free_bytes");
    pub const CATCHING_UP: Item<Vec<u64>> = Item::new("catching_up");
    pub const IN_CONTACT: Item<Vec<u64>> = Item::new("in_contact");
    pub const REPLICATING: Item<Vec<u64>> = Item::new("replicating");
    pub const TARGET_VOTERS: Item<i32> = Item::new("target_voters");
    pub const TARGET_STANDBYS: Item<i32> = Item::new("target_standbys");
    pub const REPLACEMENTS: Item<Vec<u64>> = Item::new("replacements");
    pub const MAY_LACK_VOTER: Item<bool> = Item::new("may_lack_voter");
    pub const LEAD: Item<String> = Item::new("lead");
    pub const DECLINES_LEAD: Item<bool> = Item::new("declines_lead");
    pub const CHOSEN_LEADER: Item<u64> = Item::new("chosen_leader");
    pub const CLUSTER: Item<String> = Item::new("cluster");
    pub const CLUSTER_ORIGIN: Item<String> = Item::new("cluster_origin");
    pub const CERTIFICATE_EXPIRES: Item<u64> = Item::new("certificate_expires");
    pub const CA_EXPIRES: Item<u64> = Item::new("ca_expires");
    pub const RENEW_BY: Item<u64> = Item::new("renew_by");
    pub const VERIFY_TIME: Item<u64> = Item::new("verify_time");
    pub const INSTANCE: Item<u64> = Item::new("instance");
    pub const ELECTION_TIMEOUT_MS: Item<u64> = Item::new("election_timeout_ms");
    pub const DISK_TEST_MS: Item<u64> = Item::new("disk_test_ms");
    pub const CLUSTER_RECORD: Item<ClusterIdentity> = Item::new(crate::cluster::REPORT_ITEM);
    pub(super) const PROBLEMS: Item<Vec<Problem>> = Item::new("problems");
    pub(super) const MEMBER_PROBLEMS: Item<Vec<(u64, Problem)>> = Item::new("member_problems");
    pub(super) const CHECKING: Item<bool> = Item::new("checking");

    /// The findings of a verification, one on each line.
    pub fn findings(check: Check) -> Item<String> {
        Item::new(check.report_item())
    }
}

/// The name of a value of type `T`.
#[derive(Clone, Copy, Debug)]
pub struct Item<T>(&'static str, PhantomData<T>);

impl<T> Item<T> {
    const fn new(name: &'static str) -> Self {
        Self(name, PhantomData)
    }

    pub fn name(&self) -> &'static str {
        self.0
    }
}

/// A type with a text form in reports.
pub trait ItemValue: Sized {
    fn to_text(&self) -> String;
    fn from_text(text: &str) -> Option<Self>;
}

macro_rules! plain_values {
    ($($type:ty),*) => {$(
        impl ItemValue for $type {
            fn to_text(&self) -> String {
                self.to_string()
            }

            fn from_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}

plain_values!(u64, i32, String);

impl ItemValue for bool {
    fn to_text(&self) -> String {
        u8::from(*self).to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text != "0")
    }
}

impl ItemValue for Vec<u64> {
    fn to_text(&self) -> String {
        self.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.split(',').filter_map(u64::from_text).collect())
    }
}

impl ItemValue for ClusterIdentity {
    fn to_text(&self) -> String {
        self.encode()
    }

    fn from_text(text: &str) -> Option<Self> {
        Self::decode(text.as_bytes())
    }
}

impl ItemValue for Vec<Problem> {
    fn to_text(&self) -> String {
        self.iter().map(Problem::encode).collect::<Vec<_>>().join("\n")
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(text.lines().map(Problem::decode).collect())
    }
}

impl ItemValue for Vec<(u64, Problem)> {
    fn to_text(&self) -> String {
        self.iter().map(|(id, problem)| format!("{id} {}", problem.encode())).collect::<Vec<_>>().join("\n")
    }

    fn from_text(text: &str) -> Option<Self> {
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        Some(lines.filter_map(|(id, rest)| Some((id.parse().ok()?, Problem::decode(rest)))).collect())
    }
}

/// The state of one node, including items that only later releases know. That of a C node is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report(Vec<(String, String)>);

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Report {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(items: I) -> Self {
        Self(items.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}

impl Report {
    /// `None` if the node does not report this item.
    pub fn get<T: ItemValue>(&self, item: Item<T>) -> Option<T> {
        T::from_text(self.text(item.0)?)
    }

    /// Adds an item, unless its value is `None`.
    pub fn add<T: ItemValue>(&mut self, item: Item<T>, value: impl Into<Option<T>>) {
        self.0.extend(value.into().map(|value| (item.0.to_owned(), value.to_text())));
    }

    /// Keeps the items whose names pass the test.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|(name, _)| is_kept(name));
    }

    /// All names and values as they are sent.
    pub fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, text)| (name.as_str(), text.as_str()))
    }

    /// Encodes the whole response.
    pub fn encode(&self) -> Vec<u8> {
        encode_report(&self.texts().map(|(name, text)| (name, text.to_owned())).collect::<Vec<_>>())
    }

    pub fn add_health(&mut self, health: Health) {
        self.add(item::PROBLEMS, health.own);
        self.add(item::MEMBER_PROBLEMS, health.members);
        self.add(item::CHECKING, health.is_checking);
        if let Some(ms) = health.disk_test_ms {
            self.add(item::DISK_TEST_MS, ms);
        }
    }

    /// The node's verdict.
    pub fn health(&self) -> Health {
        Health {
            own: self.get(item::PROBLEMS).unwrap_or_default(),
            members: self.get(item::MEMBER_PROBLEMS).unwrap_or_default(),
            is_checking: self.get(item::CHECKING) == Some(true),
            disk_test_ms: self.get(item::DISK_TEST_MS),
        }
    }

    /// The archives that the node expects.
    pub fn archives(&self) -> Vec<ArchiveSummary> {
        ArchiveSummary::from_report(|name| self.text(name))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(found, _)| found == name).map(|(_, text)| text.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::health::ProblemKind;

    #[test]
    fn every_problem_survives_a_report_and_no_detail_forges_another() {
        let own: Vec<_> = ProblemKind::ALL.iter().map(|kind| kind.with("a\0\nfailed b")).collect();
        let health = Health {
            members: (7..).zip(own.clone()).collect(),
            own,
            is_checking: true,
            disk_test_ms: Some(7),
        };
        let mut report = Report::default();
        report.add_health(health.clone());
        assert_eq!(report.health(), health);
    }

    #[test]
    fn a_problem_of_a_later_release_is_still_a_problem() {
        let health = Report::from_iter([("problems", "too_hot 90 degrees")]).health();
        assert_eq!(health.own[0].to_string(), "has a problem: too_hot 90 degrees");
    }
}
