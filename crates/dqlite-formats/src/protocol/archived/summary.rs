//! The state of one archive in a node's report.
//!
//! The items of each location have a suffix, starting with `.1`. Those of the least healthy location also appear
//! without a suffix. A restricted client sees no locations, and reads only those items.

use super::{AGE_ITEM, ArchiveHealth, Archived, Branch, PROBLEM_ITEM, SECONDS_LEFT_ITEM};

const TIME_ITEMS: [&str; 3] = ["archive_commit", "archive_complete", "archive_due"];
const LOCATION_ITEM: &str = "archive_location";
const BRANCH_ITEM: &str = "archive_branch";

/// What all archivers of one location have told a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveSummary {
    /// Empty if the node does not know it, or does not tell it to this client.
    pub location: String,
    /// The branch that the node remembers as archived in this location.
    pub branch: Option<Branch>,
    pub times: Archived,
    /// The time until the archive is stuck.
    pub seconds_left: u64,
    /// The writer's last report, and its age in seconds. It has the problems of all archivers, one on each line.
    pub reported: Option<(ArchiveHealth, u64)>,
}

impl ArchiveSummary {
    /// Whether a restricted client must not see this item.
    pub fn is_confidential(item: &str) -> bool {
        item.starts_with(PROBLEM_ITEM) || item.starts_with(LOCATION_ITEM)
    }

    /// The items of a report with these locations.
    pub fn report_items(all: &[Self]) -> Vec<(String, String)> {
        let worst = all.iter().min_by_key(|it| (it.seconds_left, it.times.due));
        let mut items = Vec::new();
        for (number, summary) in (0..).zip(worst.into_iter().chain(all)) {
            items.extend(summary.items().into_iter().map(|(name, text)| (numbered(name, number), text)));
        }
        items
    }

    /// The inverse of [`Self::report_items`]. `item` looks up a value by name.
    pub fn from_report<'a>(item: impl Fn(&str) -> Option<&'a str>) -> Vec<Self> {
        let read = |number| Self::from_items(|name| item(&numbered(name, number)));
        if item(LOCATION_ITEM).is_some() { (1..).map_while(read).collect() } else { Vec::from_iter(read(0)) }
    }

    fn items(&self) -> Vec<(&'static str, String)> {
        let mut items = match &self.reported {
            Some((health, age)) => [health.report_items(), vec![(AGE_ITEM, age.to_string())]].concat(),
            None => vec![(SECONDS_LEFT_ITEM, self.seconds_left.to_string())],
        };
        let times = TIME_ITEMS.into_iter().zip([self.times.commit, self.times.complete, self.times.due]);
        items.extend(times.filter(|(_, time)| *time > 0).map(|(name, time)| (name, time.to_string())));
        items.extend(self.branch.map(|branch| (BRANCH_ITEM, branch.to_string())));
        items.push((LOCATION_ITEM, self.location.clone()));
        items
    }

    fn from_items<'a>(item: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let number = |name| item(name)?.parse::<u64>().ok();
        let [commit, complete, due] = TIME_ITEMS.map(number);
        Some(Self {
            location: item(LOCATION_ITEM).unwrap_or_default().to_owned(),
            branch: item(BRANCH_ITEM).and_then(Branch::parse),
            times: Archived { commit: commit.unwrap_or(0), complete: complete.unwrap_or(0), due: due? },
            seconds_left: number(SECONDS_LEFT_ITEM)?,
            reported: ArchiveHealth::from_report(&item).zip(number(AGE_ITEM)),
        })
    }
}

fn numbered(name: &str, number: u32) -> String {
    if number == 0 { name.to_owned() } else { format!("{name}.{number}") }
}
