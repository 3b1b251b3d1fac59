//! How the subcommands reach a cluster.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use clap::Args;
pub use dqlite_server::connect::catching_up;
use dqlite_server::connect::local;
use dqlite_settings::Unit;
use dqlite_wire::{Cluster, Connection, Error, Server};

use crate::directory;
use crate::settings::Settings;
use crate::settings::{addresses, tls};

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Servers of the cluster: one running voter or stand-by is enough to find the others
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required_unless_present_any = ["config", "data"])]
    servers: Vec<String>,
    /// The configuration file of a node of the cluster, for its addresses and its certificate
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The data directory of a node that runs on this machine, in any program. Needs root or the node's user, and no certificate
    #[arg(long, value_name = "DIR", conflicts_with_all = ["servers", "config", "cert", "key", "ca"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    tls: tls::Options,
    /// How long to look for the leader (seconds, or as in 2m): elections take a few seconds
    #[arg(long, value_name = "DURATION", default_value = "10", value_parser = |text: &str| Unit::Seconds.duration(text))]
    timeout: Duration,
}

impl Options {
    /// The cluster, whose leader is not yet known.
    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        if let Some(directory) = &self.data {
            return local::cluster(directory);
        }
        let given = addresses::split(&self.servers);
        let Some(path) = &self.config else {
            ensure!(!given.is_empty(), "--servers: HOST:PORT expected, found an empty list");
            return Ok(Cluster::new(tls::connector(self.tls.identity()?), &given));
        };
        let node = Settings::read(path, false)?;
        let servers = match given.as_slice() {
            [] => {
                // The file of a cluster's first node names no other.
                let others = node.data.iter().flat_map(|data| directory::known_addresses(data));
                node.address.into_iter().chain(node.join).chain(node.peers).chain(others).collect()
            }
            servers => servers.to_vec(),
        };
        ensure!(!servers.is_empty(), "{}: address or join expected, or --servers", path.display());
        let tls = if self.tls.is_empty() { &node.tls } else { &self.tls };
        Ok(Cluster::new(tls::connector(tls.identity()?), &servers))
    }

    /// Whether the certificate is that of a client, which may use only some databases.
    pub fn is_limited(&self) -> anyhow::Result<bool> {
        let identity = match self.config.as_ref().filter(|_| self.tls.is_empty()) {
            Some(path) => Settings::read(path, false)?.tls.identity()?,
            None => self.tls.identity()?,
        };
        Ok(identity.is_some_and(|identity| identity.current().is_limited))
    }

    /// The same options for another command, each after a space.
    pub fn arguments(&self) -> String {
        let Self { servers, config, data, tls, .. } = self;
        let paths = [("config", config), ("data", data)].into_iter().chain(tls.paths());
        let paths = paths.filter_map(|(name, path)| Some((name, path.as_ref()?.display().to_string())));
        let all = (!servers.is_empty()).then(|| ("servers", servers.join(","))).into_iter().chain(paths);
        all.map(|(name, value)| format!(" --{name} {}", dqlite_archive::ownership::shell_word(&value)))
            .collect()
    }

    /// How long to look for the leader.
    pub fn patience(&self) -> Duration {
        self.timeout
    }

    /// Connects to the leader.
    pub fn leader(&self) -> anyhow::Result<Connection> {
        leader(&self.cluster()?, self.patience())
    }
}

/// Connects to the leader; the error says what a cluster needs to have one.
pub fn leader(cluster: &Cluster, patience: Duration) -> anyhow::Result<Connection> {
    cluster.leader(patience).map_err(|error| explain_search(error, patience))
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

/// The failure of a search for the leader, for users.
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

/// Says what failed, and that it may have been done all the same where nobody can know.
pub fn changed<T>(result: Result<T, Error>, what: &str) -> anyhow::Result<T> {
    result.map_err(|error| {
        let hint =
            if error.is_in_doubt() { " for certain; dqlite-node status shows the outcome" } else { "" };
        anyhow::Error::from(error).context(format!("cannot {what}{hint}"))
    })
}
