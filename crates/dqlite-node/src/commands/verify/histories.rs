//! Findings for replicas with another history. They apply no entries, so they never reach the entry of the comparison.

use dqlite_formats::protocol::health::{Problem, ProblemKind};
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::protocol::verify::Finding;

use super::compare::Comparison;
use crate::terminal::visible;

const ACTION: &str = "keep this node's directory, and see \"VM snapshots and clones\" in the manual";

/// How many databases a finding names.
const NAMES_MAX: usize = 5;

/// Why a node follows no leader, if that is for its history. One that has a leader ignores only a stray.
pub fn conflict(report: &Report) -> Option<Problem> {
    let has_leader = report.get(item::LEADER).is_some_and(|id| id != 0);
    let is_conflict =
        |kind| kind == ProblemKind::Diverged || (kind == ProblemKind::OtherLeader && !has_leader);
    report.health().own.into_iter().find(|problem| is_conflict(problem.kind()))
}

/// The comparison of logs does not tell which of the cluster's databases differ.
pub fn finding(conflict: &Problem, comparison: Option<&Comparison>) -> Finding {
    let mut all = comparison.into_iter().flat_map(|it| it.accepted.keys());
    let mut names: Vec<String> =
        all.by_ref().take(NAMES_MAX).map(|it| format!("'{}'", visible(it))).collect();
    names.extend(all.next().map(|_| "...".to_owned()));
    let names = if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
    let text = format!("it {conflict}; any database may differ there{names}");
    Finding { database: Vec::new(), text, action: ACTION.to_owned() }
}
