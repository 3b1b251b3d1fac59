//! A cluster as its clients see it: what the node and the commands share.

pub mod containers;
pub mod local;
pub mod sockets;

use std::time::{Duration, Instant};

use anyhow::anyhow;
use dqlite_formats::protocol::report::item;
use dqlite_wire::{Cluster, Connection, Error, Server};

/// The nodes that this leader is promoting or sending a snapshot. A leader on the C library reports none.
pub fn catching_up(leader: &mut Connection) -> Result<Vec<u64>, Error> {
    Ok(leader.node_report()?.get(item::CATCHING_UP).unwrap_or_default())
}

/// Connects to a member: at its own address, or else at a given one that leads to it, such as a forwarded port.
pub fn member(cluster: &Cluster, members: &[Server], wanted: &Server) -> Result<Connection, Error> {
    cluster.connect(&wanted.address).or_else(|error| {
        let mut aliases =
            cluster.servers().iter().filter(|given| members.iter().all(|it| it.address != **given));
        aliases
            .find_map(|alias| member_behind(cluster, alias, wanted, DIALS_PER_MEMBER * members.len()))
            .ok_or(error)
    })
}

/// Limits for dialling an address that leads to other members. A load balancer that chooses at random misses the wanted
/// one less than once in 2,000 searches.
const DIALS_PER_MEMBER: usize = 8;
const REDIAL_TIME: Duration = Duration::from_secs(3);

/// Dials `alias` again while other nodes answer, since it may be a load balancer.
fn member_behind(cluster: &Cluster, alias: &str, wanted: &Server, dials: usize) -> Option<Connection> {
    let begun = Instant::now();
    for _ in (0..dials).take_while(|_| begun.elapsed() < REDIAL_TIME) {
        let mut connection = cluster.connect(alias).ok()?;
        // The first nodes of all clusters have the same ID.
        let is_wanted = |it: &Server| (it.id, &it.address) == (wanted.id, &wanted.address);
        if connection.node_id().ok()?? == wanted.id && connection.servers().ok()?.iter().any(is_wanted) {
            return Some(connection);
        }
    }
    None
}

/// Turns a failed search for the leader into a message for users.
pub fn explain_search(error: Error, patience: Duration) -> anyhow::Error {
    match error {
        Error::NoLeader(reports) => anyhow!(
            "no leader found in {} s, for which more than half of the voters must run and reach each other: {}",
            patience.as_secs_f64(),
            reports.join("; ")
        ),
        other => other.into(),
    }
}
