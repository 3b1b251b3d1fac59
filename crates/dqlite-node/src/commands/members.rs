//! `remove` and `transfer`: change the cluster's membership and its leader.

use std::process::ExitCode;

use anyhow::{anyhow, bail, ensure};
use clap::Args;
use dqlite_wire::{Cluster, Connection, Error, Role, Server, code, together};

use crate::connect::{self, catching_up, changed};
use crate::terminal::{print, warn};

#[derive(Args)]
pub struct Remove {
    #[command(flatten)]
    cluster: connect::Options,
    /// The address of the node, as dqlite-node status shows it
    node: String,
}

#[derive(Args)]
pub struct Transfer {
    #[command(flatten)]
    cluster: connect::Options,
    /// The address of the voter to make leader; any voter if omitted
    node: Option<String>,
}

/// Removes a node from the cluster. If the node is running, it exits by itself and does not rejoin.
pub fn remove(options: &Remove) -> anyhow::Result<ExitCode> {
    let mut leader = options.cluster.leader()?;
    let servers = leader.servers()?;
    let node = find(&servers, &options.node)?;
    let others = servers.iter().filter(|server| server.id != node.id);
    let voters = others.filter(|server| server.role == Role::Voter).count();
    if voters == 0 {
        bail!(
            "{} is the only voter: a cluster needs one; stop the node to shut the cluster down",
            node.address
        );
    }
    check_removal(&options.cluster.cluster()?, &servers, node)?;
    if leader.member_address() == node.address {
        // Transfer the leadership first, so that clients need not wait for an election.
        changed(leader.transfer(0), "let another node lead first")?;
        leader = options.cluster.leader()?;
    }
    let mut removed = leader.remove(node.id);
    if matches!(removed, Err(Error::Refused { code: code::BUSY, .. })) && voters > 1 {
        let awaited = catching_up(&mut leader)?;
        let cluster = options.cluster.cluster()?;
        let mut others = servers.iter().filter(|it| it.id != node.id && awaited.contains(&it.id));
        if let Some(other) = others.find(|it| connect::member(&cluster, &servers, it).is_ok()) {
            // Changing the leader would restart that node's catch-up.
            bail!("{} is getting the databases: remove {} when it has them", other.address, node.address);
        }
        // A node was lost during its promotion to voter, and this leader still waits for it. A new leader will not.
        changed(leader.transfer(0), "let another node lead first")?;
        removed = options.cluster.leader()?.remove(node.id);
    }
    changed(removed, &format!("remove {}", node.address))?;
    print(format_args!("removed {}; {voters} voters are left", node.address))?;
    Ok(ExitCode::SUCCESS)
}

/// Makes another node the leader.
pub fn transfer(options: &Transfer) -> anyhow::Result<ExitCode> {
    let mut leader = options.cluster.leader()?;
    let id = match &options.node {
        None => 0,
        Some(address) => {
            let servers = leader.servers()?;
            let node = find(&servers, address)?;
            if node.role != Role::Voter {
                bail!("{address} is a {}: only a voter can lead", node.role.name());
            }
            if node.address == leader.member_address() {
                print(format_args!("{address} is already the leader"))?;
                if let Err(error) = hold_leadership(&mut leader, node.id) {
                    warn(format_args!("--lead can still move the leadership: {error}"));
                }
                return Ok(ExitCode::SUCCESS);
            }
            node.id
        }
    };
    let transferred = leader.transfer(id);
    // The leader refuses with the C library's text, which gives no reason.
    if let Err(refusal @ Error::Refused { .. }) = &transferred
        && id == 0
        && !refusal.is_in_doubt()
        && is_only_voter(&mut leader)
    {
        bail!("cannot transfer the leadership: {refusal}: there is no other voter");
    }
    changed(transferred, "transfer the leadership")?;
    print(format_args!("{} leads", options.cluster.leader()?.member_address()))?;
    Ok(ExitCode::SUCCESS)
}

/// Whether the leader reports no voter besides itself.
fn is_only_voter(leader: &mut Connection) -> bool {
    let Ok(servers) = leader.servers() else { return false };
    servers.iter().all(|it| it.role != Role::Voter || it.address == leader.member_address())
}

/// Tells the leader that an operator has chosen it.
fn hold_leadership(leader: &mut Connection, id: u64) -> anyhow::Result<()> {
    // A leader of the C library has no `--lead`.
    if leader.has_extensions()? {
        leader.transfer(id)?;
    }
    Ok(())
}

fn find<'a>(servers: &'a [Server], address: &str) -> anyhow::Result<&'a Server> {
    servers.iter().find(|server| server.address == address).ok_or_else(|| {
        let known: Vec<&str> = servers.iter().map(|server| server.address.as_str()).collect();
        anyhow!("no node has the address {address}; the cluster has {}", known.join(", "))
    })
}

/// Refuses to remove a voter that the majority depends on because others are down. The removal could not be
/// committed, and nor could anything after it.
fn check_removal(cluster: &Cluster, servers: &[Server], removed: &Server) -> anyhow::Result<()> {
    if removed.role != Role::Voter {
        return Ok(());
    }
    let voters: Vec<_> = servers.iter().filter(|it| it.role == Role::Voter && it.id != removed.id).collect();
    let is_down = |voter| connect::member(cluster, servers, voter).and_then(|mut it| it.leader()).is_err();
    let asked = together(&voters, |voter| is_down(*voter).then_some(voter.address.as_str()));
    let down: Vec<&str> = asked.into_iter().flatten().collect();
    ensure!(
        down.len() * 2 < voters.len(),
        "without {} the cluster would have no majority: first start or remove {}",
        removed.address,
        down.join(", ")
    );
    Ok(())
}
