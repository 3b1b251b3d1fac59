//! How current each archive is, according to its archivers' reports to the members. The latest report wins, since some
//! members may have missed it.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_archive::ownership::shell_word;
use dqlite_archive::time::{show, spell};
use dqlite_formats::protocol::archived::{ArchiveHealth, ArchiveSummary};
use dqlite_formats::protocol::report::Report;
use serde_json::{Value, json};

/// An archiver whose last report is older than this many seconds has exited or is on standby.
const REPORT_AGE_MAX: u64 = 10;

/// The state of one archive. Times are seconds since 1970, or 0 if they are not known.
pub struct ArchiveState {
    /// Empty if the members do not know it, or do not tell it to this client.
    location: String,
    commit: u64,
    complete: u64,
    now: u64,
    is_stuck: bool,
    /// No archiver has found the newest state complete since its start.
    is_unchecked: bool,
    /// `None` if no archiver reports.
    health: Option<ArchiveHealth>,
}

impl ArchiveState {
    /// The archives that any member expects. Those that are stuck come first.
    pub fn of<'a>(members: impl IntoIterator<Item = &'a Report>) -> Vec<Self> {
        let now = dqlite_wire::tls::now().try_into().unwrap_or(0);
        let mut locations = BTreeMap::<_, Vec<_>>::new();
        for summary in members.into_iter().flat_map(Report::archives) {
            locations.entry(summary.location.clone()).or_default().push(summary);
        }
        let mut states: Vec<_> =
            locations.into_iter().map(|(name, all)| Self::merge(name, &all, now)).collect();
        states.sort_by_key(|state| !state.is_stuck);
        states
    }

    fn merge(location: String, all: &[ArchiveSummary], now: u64) -> Self {
        let age = |it: &ArchiveSummary| {
            it.reported.as_ref().map(|(_, age)| *age).filter(|age| *age <= REPORT_AGE_MAX)
        };
        let informed = all.iter().filter(|it| age(it).is_some()).min_by_key(|it| (age(it), it.seconds_left));
        let sources = informed.map_or(all, std::slice::from_ref);
        Self {
            location,
            commit: sources.iter().map(|it| it.times.commit).max().unwrap_or(0),
            complete: sources.iter().map(|it| it.times.complete).max().unwrap_or(0),
            now,
            is_stuck: !sources.iter().any(|it| it.seconds_left > 0),
            is_unchecked: sources
                .iter()
                .all(|it| it.reported.as_ref().is_none_or(|(health, _)| health.since_index == 0)),
            health: informed.and_then(|it| Some(it.reported.clone()?.0)),
        }
    }

    pub fn lines(&self, with_location: bool) -> Vec<String> {
        let mut lines = vec![match (self.commit, &self.health) {
            // Only an active archiver has checked the store, and so knows that it is empty.
            (0, Some(health)) if health.is_storing && health.problem.is_empty() => {
                "archive: nothing is stored yet".to_owned()
            }
            (0, _) => "archive: no stored commit is reported yet".to_owned(),
            (commit, _) => {
                format!("archive: the newest stored commit is {} s old", self.now.saturating_sub(commit))
            }
        }];
        lines.extend(self.health.as_ref().map(|health| {
            let since =
                (health.since_index > 0).then(|| format!(", and has all since {}", date(health.since)));
            format!(
                "archive: it keeps commits for {}{}",
                spell(Duration::from_secs(health.keep_for)),
                since.unwrap_or_default()
            )
        }));
        if with_location {
            lines.iter_mut().for_each(|line| line.push_str(&self.label()));
        }
        lines
    }

    pub fn problems(&self, arguments: &str) -> Vec<String> {
        let which = if self.location.is_empty() {
            String::new()
        } else {
            format!(" --to {}", shell_word(&self.location))
        };
        let advice = match &self.health {
            Some(health) if !health.problem.is_empty() => {
                return health.problem.lines().map(str::to_owned).collect();
            }
            Some(_) => "see the archiver's log".to_owned(),
            None => format!(
                "see the archiver's log, or start one; if archiving has ended on purpose, run dqlite-node archive --forget{which}{arguments}"
            ),
        };
        if !self.is_stuck {
            return Vec::new();
        }
        let label = self.label();
        vec![match self.complete {
            0 => format!("the archive is stuck, or its first copy is not complete{label}: {advice}"),
            time => format!("the archive is stuck since {}{label}: {advice}", date(time)),
        }]
    }

    /// The problem that a healthy archive also has for a moment after a start or a takeover.
    pub fn transient_problem(&self) -> Option<String> {
        (self.is_unchecked && !self.is_stuck).then(|| {
            format!("the archive is not checked yet, or its first copy is not complete{}", self.label())
        })
    }

    fn label(&self) -> String {
        if self.location.is_empty() { String::new() } else { format!(" (archive {})", self.location) }
    }

    pub fn json(&self) -> Value {
        let known = |number: u64| (number > 0).then_some(number);
        let health = self.health.clone().unwrap_or_default();
        json!({
            "location": (!self.location.is_empty()).then_some(&self.location),
            "commit": known(self.commit),
            "complete": known(self.complete),
            "stuck": self.is_stuck,
            "keep_for": known(health.keep_for),
            "since": known(health.since),
            "since_index": known(health.since_index),
        })
    }
}

fn date(seconds: u64) -> String {
    show(seconds.saturating_mul(1_000_000))
}
