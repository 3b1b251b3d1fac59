//! How current the archive is, as its archiver has told the members. The latest report counts: a member may have missed it.

use std::time::Duration;

use dqlite_archive::time::{show, spell};
use dqlite_protocol::archived::ArchiveHealth;
use dqlite_protocol::report::{Item, item};
use serde_json::{Value, json};

use super::member::Member;

/// An archiver whose report is older, in seconds, has ended or stands by.
const REPORT_AGE_MAX: u64 = 10;

/// Times are seconds since 1970, or 0 if they are not known.
pub struct ArchiveState {
    commit: u64,
    complete: u64,
    now: u64,
    is_stuck: bool,
    /// `None` if no archiver reports, or only one of release 4.
    health: Option<ArchiveHealth>,
}

impl ArchiveState {
    /// `None` if no member expects an archive.
    pub fn of(members: &[Member], now: u64) -> Option<Self> {
        let age = |member: &Member| member.get(item::ARCHIVE_REPORT_AGE).filter(|age| *age <= REPORT_AGE_MAX);
        let informed = members.iter().filter(|it| age(it).is_some()).min_by_key(|it| age(it));
        let sources = informed.map_or(members, std::slice::from_ref);
        let latest = |name: Item<u64>| sources.iter().filter_map(|member| member.get(name)).max();
        latest(item::ARCHIVE_DUE)?;
        let is_in_time = |member: &Member| match member.get(item::ARCHIVE_SECONDS_LEFT) {
            Some(seconds) => seconds > 0,
            None => member.get(item::ARCHIVE_DUE).is_some_and(|due| now <= due),
        };
        Some(Self {
            commit: latest(item::ARCHIVE_COMMIT).unwrap_or(0),
            complete: latest(item::ARCHIVE_COMPLETE).unwrap_or(0),
            now,
            is_stuck: !sources.iter().any(is_in_time),
            health: informed.and_then(|member| member.answer.as_ref().ok()?.archive_health()),
        })
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![match (self.commit, &self.health) {
            (0, Some(_)) => "archive: nothing is stored yet".to_owned(),
            (0, None) => "archive: no stored commit is reported yet".to_owned(),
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
        lines
    }

    pub fn problem(&self) -> Option<String> {
        let advice = match &self.health {
            Some(health) if !health.problem.is_empty() => return Some(health.problem.clone()),
            Some(_) => "see the archiver's log",
            None => {
                "see the archiver's log, or start one; if archiving has ended on purpose, run dqlite-node archive --forget"
            }
        };
        self.is_stuck.then(|| match self.complete {
            0 => format!("the archive is stuck, or its first copy is not complete: {advice}"),
            time => format!("the archive is stuck since {}: {advice}", date(time)),
        })
    }

    pub fn json(&self) -> Value {
        let (known, health) =
            (|number: u64| (number > 0).then_some(number), self.health.clone().unwrap_or_default());
        json!({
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
