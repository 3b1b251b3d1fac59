//! What a verification has checked, found and left out, and how that is printed.

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;

use dqlite_formats::protocol::verify::{Check, Finding, Outvoted};
use serde_json::json;

use crate::terminal::{print, print_lines, visible};

#[derive(Default)]
pub struct Outcome {
    /// The checks that have run, each with the node's address unless it is the archive's.
    checks: BTreeMap<(Check, Option<String>), Vec<Finding>>,
    /// Findings about replicas that took no part in the comparison.
    uncompared: Vec<(String, Finding)>,
    /// What was not checked: the node's address, if any, and the reason.
    unchecked: Vec<(Option<String>, String)>,
    /// Something was left out that another run may be able to check.
    is_incomplete: bool,
    /// The entry of the comparison, and the number of databases.
    compared: Option<(u64, usize)>,
    /// The nodes that differ from a majority.
    outvoted: BTreeMap<String, Outvoted>,
    keeps_replica_findings: bool,
}

impl Outcome {
    /// Records the findings of a check that has run.
    pub fn add(&mut self, check: Check, node: Option<&str>, findings: Vec<Finding>) {
        self.checks.insert((check, node.map(str::to_owned)), findings);
    }

    pub fn add_about_archive(&mut self, finding: Finding) {
        self.checks.entry((Check::Archive, None)).or_default().push(finding);
    }

    /// Has no effect if the replica was compared after all.
    pub fn add_about_uncompared(&mut self, node: &str, finding: Finding) {
        if !self.nodes(Check::Replicas).contains(&node) {
            self.uncompared.push((node.to_owned(), finding));
        }
    }

    /// Records something that inherently cannot be checked. The run still counts as complete.
    pub fn skip(&mut self, node: Option<&str>, reason: impl Into<String>) {
        self.unchecked.push((node.map(str::to_owned), reason.into()));
    }

    /// Records something that should have been checked but was not, which makes the run incomplete.
    pub fn fail(&mut self, node: Option<&str>, reason: impl Into<String>) {
        self.skip(node, reason);
        self.is_incomplete = true;
    }

    /// One of the node's databases differs from the majority.
    pub fn outvote(&mut self, node: &str, one: Outvoted) {
        let several = Outvoted { index: one.index, ..Outvoted::default() };
        self.outvoted.entry(node.to_owned()).and_modify(|it| *it = several).or_insert(one);
    }

    /// Too few replicas agree to clear the findings of earlier comparisons.
    pub fn keep_replica_findings(&mut self) {
        self.keeps_replica_findings = true;
    }

    pub fn outvoted(&self, node: &str) -> Option<Outvoted> {
        self.outvoted.get(node).cloned()
    }

    pub fn set_compared(&mut self, index: u64, databases: usize) {
        self.compared = Some((index, databases));
    }

    /// The findings that this node is to keep; `None` if the check has no result for it.
    pub fn lines_for(&self, check: Check, node: &str) -> Option<Vec<String>> {
        let findings = self.checks.get(&(check, (check != Check::Archive).then(|| node.to_owned())))?;
        if check == Check::Replicas && findings.is_empty() && self.keeps_replica_findings {
            return None;
        }
        Some(findings.iter().map(line).collect())
    }

    pub fn has_findings(&self) -> bool {
        self.findings().next().is_some()
    }

    pub fn is_complete(&self) -> bool {
        !self.is_incomplete && !self.checks.is_empty()
    }

    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.result().0)
    }

    pub fn print(&self) -> io::Result<()> {
        for (_, node, finding) in self.findings() {
            print(format_args!("{}: {}", node.unwrap_or("the archive"), line(finding)))?;
        }
        for (node, reason) in &self.unchecked {
            let node = node.as_ref().map(|node| format!("{node}: ")).unwrap_or_default();
            print(format_args!("not checked: {node}{reason}"))?;
        }
        let mut parts = vec![counted(self.findings().count(), "finding")];
        parts.push(format!("read back {}", counted(self.nodes(Check::Storage).len(), "node")));
        let replicas = self.nodes(Check::Replicas).len();
        // A finding without a database means damage, which may have ended the replay before the comparison.
        let archive = self.checks.get(&(Check::Archive, None));
        let with_archive = archive.is_some_and(|findings| findings.iter().all(|it| !it.database.is_empty()));
        if let Some((index, databases)) = self.compared
            && (replicas > 1 || with_archive)
        {
            let databases = counted(databases, "database");
            let replicas = counted(replicas.max(1), "node");
            let archive = if with_archive { " and in the archive" } else { "" };
            parts.push(format!("compared {databases} on {replicas}{archive} at entry {index}"));
        }
        print(format_args!("{}: {}", self.result().1, parts.join("; ")))
    }

    pub fn print_json(&self) -> io::Result<()> {
        let findings = self.findings().map(|(check, node, Finding { database, text, action })| {
            let database = (!database.is_empty()).then(|| String::from_utf8_lossy(database));
            json!({ "check": check.name(), "node": node, "database": database, "problem": text, "action": action })
        });
        let unchecked = self.unchecked.iter().map(|(node, reason)| json!({ "node": node, "reason": reason }));
        let all = json!({
            "result": self.result().1,
            "index": self.compared.map(|(index, _)| index),
            "databases": self.compared.map(|(_, databases)| databases),
            "checked": {
                "storage": self.nodes(Check::Storage),
                "replicas": self.nodes(Check::Replicas),
                "archive": self.has_archive(),
            },
            "findings": findings.collect::<Vec<_>>(),
            "unchecked": unchecked.collect::<Vec<_>>(),
        });
        print_lines(format_args!("{all:#}"))
    }

    /// The exit status and its word.
    fn result(&self) -> (u8, &'static str) {
        match self.findings().next() {
            Some(_) => (1, "failed"),
            None if !self.is_complete() => (2, "incomplete"),
            None => (0, "verified"),
        }
    }

    fn findings(&self) -> impl Iterator<Item = (Check, Option<&str>, &Finding)> {
        let uncompared = self.uncompared.iter().map(|(node, it)| (Check::Replicas, Some(node.as_str()), it));
        let checks = self.checks.iter();
        checks
            .flat_map(|((check, node), all)| all.iter().map(|it| (*check, node.as_deref(), it)))
            .chain(uncompared)
    }

    fn nodes(&self, check: Check) -> Vec<&str> {
        self.checks.keys().filter(|(of, _)| *of == check).filter_map(|(_, node)| node.as_deref()).collect()
    }

    fn has_archive(&self) -> bool {
        self.checks.contains_key(&(Check::Archive, None))
    }
}

fn line(Finding { database, text, action }: &Finding) -> String {
    match database.as_slice() {
        [] => format!("{text}; {action}"),
        name => format!("database '{}': {text}; {action}", visible(name)),
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
