//! Notices that the `--peers` of a running node are several clusters, as after a restore on each of them, or on
//! cloned machines.
//!
//! Only peers that are not members are asked, so a complete cluster asks nobody. A cluster that has most of the peers
//! as members stays ready: one stray machine must not take it out of service. No two such clusters can have a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use dqlite::admin::ManagedServer;
use dqlite_wire::{Cluster, NodeView};

use crate::directory::Content;
use crate::messages::log;
use crate::server::Plan;
use crate::server::identity::{self, ask_all};
use crate::settings::addresses::canonical;
use crate::settings::tls;

/// How long a round waits for answers. A request to stop can be delayed by this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The peers that belonged to another cluster when they last answered. They stay listed while they are down, since
/// stopping them does not prove that this node has the right data.
#[derive(Default)]
pub struct PeerWatch {
    foreign: BTreeSet<String>,
}

impl PeerWatch {
    /// Keeps a node from being ready before its first round, if that round could find it in the minority.
    pub fn prepare(plan: &Plan, server: &mut ManagedServer) {
        let waits = !plan.start.is_first() && is_minority(plan, &non_members(plan));
        server.set_not_ready(waits.then(|| "it has not asked its peers for their cluster yet".to_owned()));
    }

    /// Asks the peers that are not members, logs the newly foreign ones, and sets the readiness.
    pub fn check(&mut self, plan: &Plan, server: &mut ManagedServer, own: impl FnOnce() -> Option<NodeView>) {
        let non_members = non_members(plan);
        let cluster = Cluster::new(tls::connector(plan.identity.clone()), &non_members);
        let mut views = ask_all(&cluster, &non_members, ANSWER_TIMEOUT);
        // Read this node's view after asking the peers: one of them may have joined meanwhile.
        let own = if views.is_empty() { None } else { own() };
        let is_silent = |peer: &String| own.is_none() || views.iter().all(|view| view.place != *peer);
        let silent: Vec<String> = non_members
            .iter()
            .filter(|peer| self.foreign.contains(*peer) && is_silent(peer))
            .cloned()
            .collect();
        views.retain(|view| {
            own.as_ref().is_some_and(|own| own.is_foreign_to(view) || identity::is_duplicate(own, view))
        });
        for (view, own) in
            views.iter().filter(|view| !self.foreign.contains(&view.place)).zip(own.iter().cycle())
        {
            if identity::is_duplicate(own, view) {
                identity::warn_of_duplicate(view);
                continue;
            }
            log::warn(format_args!(
                "--peers: {view} belongs to another cluster than {own}. Keep the cluster with the right data; stop the \
                 nodes of the other, move their directories away, and start them again to join"
            ));
        }
        self.foreign = views.into_iter().map(|view| view.place).chain(silent).collect();
        let reason = match self.foreign.first() {
            Some(peer) if is_minority(plan, &non_members) => {
                Some(format!("its peer {} belongs to another cluster", peer.escape_debug()))
            }
            _ => None,
        };
        server.set_not_ready(reason);
    }
}

/// The other peers that are not members, according to the node's directory.
fn non_members(plan: &Plan) -> Vec<String> {
    if plan.settings.peers.is_empty() {
        return Vec::new();
    }
    let members = Content::of(&plan.directory).map(|it| it.members(&plan.directory)).unwrap_or_default();
    let mut seen: BTreeSet<String> = members.iter().map(|member| canonical(&member.address)).collect();
    seen.insert(canonical(&plan.address));
    plan.settings.peers.iter().filter(|peer| seen.insert(canonical(peer))).cloned().collect()
}

/// Whether no more than half of the peers are members.
fn is_minority(plan: &Plan, non_members: &[String]) -> bool {
    let peers: BTreeSet<String> = plan.settings.peers.iter().map(|peer| canonical(peer)).collect();
    !non_members.is_empty() && 2 * non_members.len() >= peers.len()
}
