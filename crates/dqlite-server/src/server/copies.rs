//! Notices a start on a copy of an only member's directory, as on a cloned machine.
//!
//! Such a node takes its new address for a move, leads alone, and has no use for `--join` or `--peers`. Only a start that
//! moves the node is ever refused: any other may be that of the original.

use std::time::Duration;

use anyhow::ensure;
use dqlite_cluster::{BOOTSTRAP_IDS, Relation};
use dqlite_wire::NodeView;

use super::Plan;
use super::identity::{ask_all, read_view};
use crate::messages::log;
use crate::settings::addresses::NO_ADDRESS;

/// How long a move waits for the old address and the named nodes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The move of an only member to the address of this start.
pub struct Relocation {
    pub from: String,
    /// This start has `--join` or `--peers`. A list that was only kept shows no wish to join.
    pub is_told_to_join: bool,
}

/// Refuses a move if the node is told to join, and runs elsewhere already. Else warns that it does not join.
pub fn check_move(plan: &Plan) -> anyhow::Result<()> {
    let moved = plan.relocation.as_ref().filter(|_| !plan.settings.join.is_empty());
    let Some(Relocation { from, is_told_to_join }) = moved else { return Ok(()) };
    let option = if plan.settings.peers.is_empty() { "--join" } else { "--peers" };
    let (directory, address) = (plan.directory.display(), &plan.address);
    if let Some(own) = read_view(&plan.directory).filter(|_| *is_told_to_join) {
        let others = plan.settings.join.iter().filter(|other| *other != from);
        let asked: Vec<String> =
            std::iter::once(from).chain(others).filter(|it| *it != NO_ADDRESS).cloned().collect();
        for other in ask_all(&plan.cluster_to_join(), &asked, ANSWER_TIMEOUT) {
            ensure!(
                !is_same_node(&own, &other),
                "{option}: {directory} is a copy of the node that runs at {}, and would lead a second cluster: to join, \
                 move the directory away and start again; to run a separate cluster, use dqlite-node recover and leave \
                 out {option}",
                other.place
            );
        }
    }
    // This is how a node without an address becomes a cluster: its peers join it.
    if from == NO_ADDRESS && !plan.settings.peers.is_empty() {
        return Ok(());
    }
    log::warn(format_args!(
        "{option} is not used: {directory} has the only member of a cluster, which moves from {from} to {address}. If \
         the directory is a copy and this node is to join, stop it, move the directory away and start again"
    ));
    Ok(())
}

/// Whether `other` is the same node under another address. A second route to this process lists the same address.
pub fn is_duplicate(own: &NodeView, other: &NodeView) -> bool {
    let address =
        |of: &NodeView| of.view.members.iter().find(|it| it.id == of.view.id).map(|it| it.address.clone());
    is_same_node(own, other) && address(own).zip(address(other)).is_some_and(|(ours, theirs)| ours != theirs)
}

pub fn warn_of_duplicate(other: &NodeView) {
    log::warn(format_args!(
        "the node at {} has this node's ID, so one of the two runs on a copy of the other's directory. Keep the one with \
         the right data; stop the other, move its directory away, and start it again to join",
        other.place
    ));
}

fn is_same_node(own: &NodeView, other: &NodeView) -> bool {
    own.view.id == other.view.id
        && match own.view.relation(&other.view) {
            Relation::Same => true,
            // The first nodes of all clusters have the same ID.
            Relation::Unknown => !BOOTSTRAP_IDS.contains(&own.view.id),
            Relation::Foreign | Relation::Successor | Relation::Predecessor => false,
        }
}
