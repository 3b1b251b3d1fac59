//! How current the archive is, as its archivers have told the members. The best report counts: the others may be those
//! of archivers that stand by.

use dqlite_archive::time::show;
use serde_json::{Value, json};

use super::member::Member;

/// Times are seconds since 1970, or 0 if they are not known.
pub struct ArchiveState {
    commit: u64,
    complete: u64,
    due: u64,
    now: u64,
}

impl ArchiveState {
    /// `None` if no member knows of an archiver.
    pub fn of(members: &[Member], now: u64) -> Option<Self> {
        let latest = |name| members.iter().filter_map(|member| member.number(name)).max();
        let (commit, complete) =
            (latest("archive_commit").unwrap_or(0), latest("archive_complete").unwrap_or(0));
        Some(Self { commit, complete, due: latest("archive_due")?, now })
    }

    pub fn line(&self) -> String {
        match self.commit {
            0 => "archive: nothing is stored yet".to_owned(),
            commit => {
                format!("archive: the newest stored commit is {} s old", self.now.saturating_sub(commit))
            }
        }
    }

    pub fn problem(&self) -> Option<String> {
        (self.now > self.due).then(|| match self.complete {
            0 => "the archive is stuck, or its first copy is not complete: see the archiver's log".to_owned(),
            time => format!(
                "the archive is stuck since {}: see the archiver's log",
                show(time.saturating_mul(1_000_000))
            ),
        })
    }

    pub fn json(&self) -> Value {
        let known = |time: u64| (time > 0).then_some(time);
        json!({ "commit": known(self.commit), "complete": known(self.complete), "stuck": self.now > self.due })
    }
}
