//! Finds a log entry at which all replicas compute their digests. Nothing is written to the log, so any node may be the
//! leader.
//!
//! A node keeps no old versions, so no node may have passed the entry when its request arrives. On an idle cluster, the
//! last entry works. Under writes a future entry is chosen, by a margin that grows with each miss.

use std::time::{Duration, Instant};

use dqlite_formats::protocol::verify::{Digests, TaskState, VerifyRequest};
use dqlite_wire::together;

use super::nodes::{Node, Nodes, POLL, failure};
use super::outcome::Outcome;

const ATTEMPTS_MAX: usize = 32;

/// If no node reaches the entry within this time, the writes have slowed down.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(1);

enum Attempt {
    /// Each node has its result, has failed, or is stuck before the entry.
    Ended,
    Missed,
    TooFarAhead,
}

/// The entry, and the digests of each node that has reached it. A node that applies nothing for `patience` is left out.
pub fn digests(
    nodes: &mut Nodes,
    patience: Duration,
    outcome: &mut Outcome,
) -> Option<(u64, Vec<(String, Digests)>)> {
    let mut replicas = nodes.replicas();
    let mut margin = 0;
    for _ in 0..ATTEMPTS_MAX {
        together(&mut replicas, |node| node.send(&VerifyRequest::Poll));
        let before = newest(&replicas);
        let index = before.saturating_add(margin);
        together(&mut replicas, |node| node.send(&VerifyRequest::Digest { index }));
        match wait(&mut replicas, index, patience) {
            Attempt::Ended => return collect(&replicas, index, outcome),
            Attempt::Missed => margin = newest(&replicas).saturating_sub(before).saturating_mul(2),
            Attempt::TooFarAhead => margin = 0,
        }
    }
    outcome.fail(None, format!("the replicas did not meet at one log entry in {ATTEMPTS_MAX} attempts"));
    None
}

/// The highest applied index among the nodes whose task has not failed.
fn newest(replicas: &[&mut Node]) -> u64 {
    let working = replicas.iter().filter(|node| !matches!(node.last().task, TaskState::Failed(_)));
    working.map(|node| node.last().applied).max().unwrap_or(0)
}

fn wait(replicas: &mut [&mut Node], index: u64, patience: Duration) -> Attempt {
    let began = Instant::now();
    let mut advanced = began;
    while !replicas.iter().any(|node| node.last().task == TaskState::Missed) {
        let has = |wanted: fn(&TaskState) -> bool| replicas.iter().any(|node| wanted(&node.last().task));
        let is_awaited = has(|task| *task == TaskState::Waiting);
        if is_awaited && newest(replicas) < index {
            if began.elapsed() > ENTRY_TIMEOUT {
                return Attempt::TooFarAhead;
            }
        } else if !has(|task| matches!(task, TaskState::Running { .. }))
            && (!is_awaited || advanced.elapsed() > patience)
        {
            return Attempt::Ended;
        }
        dqlite_wire::pause(POLL);
        let advances = together(replicas.iter_mut(), |node| {
            let before = node.last().applied;
            node.poll() && node.last().applied > before
        });
        if advances.contains(&true) {
            advanced = Instant::now();
        }
    }
    Attempt::Missed
}

fn collect(
    replicas: &[&mut Node],
    index: u64,
    outcome: &mut Outcome,
) -> Option<(u64, Vec<(String, Digests)>)> {
    let mut found = Vec::new();
    for node in replicas {
        let why = match &node.last().task {
            TaskState::Digested(digests) => {
                found.push((node.address().to_owned(), digests.clone()));
                continue;
            }
            TaskState::Waiting => format!("it stays at entry {}, before {index}", node.last().applied),
            _ => failure(node).to_owned(),
        };
        outcome.fail(Some(node.address()), format!("its databases were not compared: {why}"));
    }
    (!found.is_empty()).then_some((index, found))
}
