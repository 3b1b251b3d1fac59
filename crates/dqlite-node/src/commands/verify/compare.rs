//! Compares the digests of the replicas. A majority only decides which nodes keep serving a database. The operator
//! decides which copy is right.

use std::collections::{BTreeMap, BTreeSet};

use dqlite_formats::protocol::health::{Problem, ProblemKind};
use dqlite_formats::protocol::report::{Report, item};
use dqlite_formats::protocol::verify::{Check, Digests, Finding, Outvoted, UNREADABLE};

use super::outcome::Outcome;
use super::structure::Structures;
use crate::terminal::visible;

const FOR_MINORITY: &str = "the majority may be wrong too: stop writing, stop this node, and compare its dqlite-node export \
    with a backup; then load --replace the right copy, or replace this node: dqlite-node remove, then join a new one";
const FOR_TIE: &str = "no majority agrees: stop writing, keep all directories, and compare them with dqlite-node export; then \
    load --replace the right copy";
const FOR_DAMAGED_MAJORITY: &str = "the majority is damaged: stop writing, stop a node that passes, save its copy with \
    dqlite-node export, and load --replace that";

/// A replica's address and its digest of a database, or `None` if it lacks the database.
type Vote<'a> = (&'a str, Option<u64>);

/// The cluster's state at one entry.
pub struct Comparison {
    pub index: u64,
    pub term: u64,
    /// No entry after this index has changed a database.
    pub changed: u64,
    /// For each database, the digest of the majority, or else those of all replicas. `None`: it does not exist.
    pub accepted: BTreeMap<Vec<u8>, Vec<Option<u64>>>,
}

impl Comparison {
    /// Adds the result for each replica to the outcome. The cluster has `expected` replicas in all. `check` gets each
    /// database that differs, and the nodes that have it.
    pub fn of(
        index: u64,
        replicas: &[(String, Digests)],
        expected: usize,
        mut check: impl FnMut(&[u8], &[&str]) -> Structures,
        outcome: &mut Outcome,
    ) -> Self {
        let copies: BTreeMap<&str, BTreeMap<Vec<u8>, u64>> = replicas
            .iter()
            .map(|(node, it)| (node.as_str(), it.databases.iter().cloned().collect()))
            .collect();
        let mut findings = BTreeMap::<&str, Vec<Finding>>::new();
        let mut accepted = BTreeMap::new();
        let mut unreadable = BTreeSet::new();
        for name in copies.values().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
            let all = copies.iter().map(|(node, copy)| (*node, copy.get(name).copied()));
            let (unread, votes): (Vec<_>, Vec<_>) = all.partition(|(_, digest)| *digest == Some(UNREADABLE));
            for (node, _) in unread {
                outcome.fail(
                    Some(node),
                    format!("database '{}' cannot be read for the comparison", visible(name)),
                );
                unreadable.insert(node);
            }
            let mut digests = Vec::from_iter(votes.iter().map(|(_, digest)| *digest));
            digests.dedup();
            if digests.len() > 1 {
                let holders =
                    Vec::from_iter(votes.iter().filter_map(|(node, digest)| digest.and(Some(*node))));
                let structures = check(name, &holders);
                let (majority, action) = majority(&votes, &structures);
                for (node, own) in votes.iter().filter(|(_, digest)| Some(*digest) != majority) {
                    let others =
                        Vec::from_iter(votes.iter().filter(|(_, it)| it != own).map(|(node, _)| *node));
                    let text = format!("{}; {structures}", difference(*own, &others.join(", "), index));
                    let finding = Finding { database: name.clone(), text, action: action.to_owned() };
                    findings.entry(node).or_default().push(finding);
                    // Require a majority of all replicas: those that answered may be a minority that shares one damaged
                    // snapshot.
                    if majority.is_some_and(|digest| 2 * count(&votes, digest) > expected) {
                        outcome.outvote(node, Outvoted { index, database: name.clone() });
                    }
                }
                digests = majority.map_or(digests, |digest| vec![digest]);
            }
            accepted.insert(name.clone(), digests);
        }
        // A result without findings clears earlier ones, so it needs a whole comparison.
        let has_peers = copies.len() - unreadable.len() >= expected.min(2);
        let agreeing = copies.keys().filter(|it| !unreadable.contains(*it) && !findings.contains_key(*it));
        if 2 * agreeing.count() <= expected {
            outcome.keep_replica_findings();
        }
        for node in copies.keys() {
            match findings.remove(node) {
                Some(found) => outcome.add(Check::Replicas, Some(node), found),
                None if unreadable.contains(node) => {}
                None if has_peers => outcome.add(Check::Replicas, Some(node), Vec::new()),
                None => outcome.skip(Some(node), "there is no other replica to compare it with"),
            }
        }
        outcome.set_compared(index, accepted.len());
        let term = replicas.first().map_or(0, |(_, digests)| digests.term);
        let changed = replicas.iter().map(|(_, digests)| digests.changed).min().unwrap_or(index);
        Self { index, term, changed, accepted }
    }
}

/// Returns the majority's digest, if any, and advice for the operator. The majority is disregarded if its copy fails
/// the structural check while another passes, because leadership must not move away from the intact copy.
fn majority(votes: &[Vote<'_>], structures: &Structures) -> (Option<Option<u64>>, &'static str) {
    let Some(&(_, digest)) = votes.iter().find(|(_, digest)| 2 * count(votes, *digest) > votes.len()) else {
        return (None, FOR_TIE);
    };
    let is_damaged = votes.iter().any(|(node, own)| *own == digest && structures.fails(node))
        && votes.iter().any(|(node, own)| *own != digest && structures.passes(node));
    if is_damaged { (None, FOR_DAMAGED_MAJORITY) } else { (Some(digest), FOR_MINORITY) }
}

fn count(votes: &[Vote<'_>], digest: Option<u64>) -> usize {
    votes.iter().filter(|(_, other)| *other == digest).count()
}

/// Describes how a copy with the digest `own` differs from that of `others`.
pub fn difference(own: Option<u64>, others: &str, index: u64) -> String {
    match own {
        Some(_) => format!("differs from {others} at entry {index}"),
        None => format!("is missing at entry {index}, but exists on {others}"),
    }
}

const FOR_OTHER_HISTORY: &str =
    "keep this node's directory, and see \"VM snapshots and clones\" in the manual";

/// How many databases a finding names.
const NAMES_MAX: usize = 5;

/// The history conflict that keeps a node from following the leader, if any. Such a node applies no entries, so it
/// never reaches the entry of the comparison. `OtherLeader` does not count on a node that has a leader, which is only
/// ignoring a stray one.
pub fn history_conflict(report: &Report) -> Option<Problem> {
    let has_leader = report.get(item::LEADER).is_some_and(|id| id != 0);
    let is_conflict =
        |kind| kind == ProblemKind::Diverged || (kind == ProblemKind::OtherLeader && !has_leader);
    report.health().own.into_iter().find(|problem| is_conflict(problem.kind()))
}

/// The finding for a history conflict. Comparing logs does not show which databases differ, so any of them may.
pub fn history_finding(conflict: &Problem, comparison: Option<&Comparison>) -> Finding {
    let mut all = comparison.into_iter().flat_map(|it| it.accepted.keys());
    let mut names: Vec<String> =
        all.by_ref().take(NAMES_MAX).map(|it| format!("'{}'", visible(it))).collect();
    names.extend(all.next().map(|_| "...".to_owned()));
    let names = if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };
    let text = format!("it {conflict}; any database may differ there{names}");
    Finding { database: Vec::new(), text, action: FOR_OTHER_HISTORY.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::super::structure::{Structure, Structures};
    use super::{Check, Comparison, Digests, FOR_TIE, Outcome};

    /// One character for each replica. In: its digest, or `-` without the database. Out: `.` for cleared, `x` for outvoted,
    /// `f` for a finding alone, `t` for a tie, `?` for no result. Digests 8 and 9 fail the structural check, and 7 cannot have it.
    fn verdicts(digests: &str, expected: usize) -> String {
        let replica = |(node, digest): (usize, char)| {
            let databases = Vec::from_iter(digest.to_digit(10).map(|it| (b"db".to_vec(), it.into())));
            (node.to_string(), Digests { databases, ..Digests::default() })
        };
        let replicas = Vec::from_iter(digests.char_indices().map(replica));
        let mut outcome = Outcome::default();
        let structure = |node: &&str| {
            let result = match digests.as_bytes()[node.parse::<usize>().unwrap()] {
                b'8' | b'9' => Structure::Fails(String::new()),
                b'7' => Structure::Unknown(String::new()),
                _ => Structure::Passes,
            };
            (node.to_string(), result)
        };
        let check = |_: &[u8], holders: &[&str]| Structures(holders.iter().map(structure).collect());
        Comparison::of(9, &replicas, expected, check, &mut outcome);
        let verdict =
            |(node, _): &(String, Digests)| match outcome.lines_for(Check::Replicas, node).as_deref() {
                None => '?',
                Some([]) => '.',
                Some([line]) if line.ends_with(FOR_TIE) => 't',
                Some(_) if outcome.outvoted(node).is_none() => 'f',
                Some(_) => 'x',
            };
        assert!(replicas.iter().all(|it| outcome.outvoted(&it.0).is_some() == (verdict(it) == 'x')));
        replicas.iter().map(verdict).collect()
    }

    #[test]
    fn the_minority_is_named_and_without_a_majority_all_are() {
        for (digests, expected) in [
            ("111", "..."),
            ("211", "x.."),
            ("1-1", ".x."),
            ("--1", "..x"),
            ("123", "ttt"),
            ("1122", "tttt"),
            ("1", "."),
        ] {
            assert_eq!(verdicts(digests, digests.len()), expected, "{digests}");
        }
    }

    #[test]
    fn a_damaged_majority_does_not_outvote_a_sound_copy() {
        for (digests, expected) in
            [("991", "fff"), ("119", "..x"), ("998", "..x"), ("771", "..x"), ("99-", "..x")]
        {
            assert_eq!(verdicts(digests, 3), expected, "{digests}");
        }
    }

    #[test]
    fn a_minority_of_all_replicas_neither_outvotes_nor_clears() {
        for (digests, expected) in [("11", "??"), ("112", "??f"), ("1112", "...x")] {
            assert_eq!(verdicts(digests, 5), expected, "{digests}");
        }
    }

    #[test]
    fn a_replica_that_was_not_compared_is_not_cleared() {
        for (digests, expected) in [("1", "?"), ("011", "?.."), ("01", "??"), ("012", "?tt")] {
            assert_eq!(verdicts(digests, 3), expected, "{digests}");
        }
    }
}
