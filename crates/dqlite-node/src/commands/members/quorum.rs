//! Checks that a change of the members leaves a majority.

use std::thread;

use anyhow::ensure;
use dqlite_wire::{Cluster, Role, Server};

/// Refuses to remove a voter that the majority depends on because others are down. The removal could not be
/// committed, and nor could anything after it.
pub fn check_removal(cluster: &Cluster, servers: &[Server], removed: &Server) -> anyhow::Result<()> {
    if removed.role != Role::Voter {
        return Ok(());
    }
    let voters: Vec<_> = servers.iter().filter(|it| it.role == Role::Voter && it.id != removed.id).collect();
    let is_down =
        |voter| crate::connect::member(cluster, servers, voter).and_then(|mut it| it.leader()).is_err();
    let down: Vec<&str> = thread::scope(|scope| {
        let ask = |voter| scope.spawn(move || is_down(voter).then_some(voter));
        let asked: Vec<_> = voters.iter().copied().map(ask).collect();
        asked
            .into_iter()
            .filter_map(|thread| thread.join().ok().flatten())
            .map(|it| it.address.as_str())
            .collect()
    });
    ensure!(
        down.len() * 2 < voters.len(),
        "without {} the cluster would have no majority: first start or remove {}",
        removed.address,
        down.join(", ")
    );
    Ok(())
}
