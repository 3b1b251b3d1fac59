//! How the subcommands reach a cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use dqlite_formats::settings::Unit;
use dqlite_server::connect::local;
pub use dqlite_server::connect::{catching_up, explain_search, member};
use dqlite_server::health;
use dqlite_wire::{Cluster, Connection, Error};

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
            ensure!(!given.is_empty(), "--servers: expected HOST:PORT, found an empty list");
            return Ok(Cluster::new(tls::connector(self.tls.identity()?), &given));
        };
        let node = Settings::read_config(path)?;
        let servers = match given.as_slice() {
            [] => {
                // The first node's configuration file names no other members, so add those that its data directory
                // knows.
                let others = node.data.iter().flat_map(|data| directory::known_addresses(data));
                node.address.into_iter().chain(node.join).chain(node.peers).chain(others).collect()
            }
            servers => servers.to_vec(),
        };
        ensure!(!servers.is_empty(), "{}: expected address or join, or --servers", path.display());
        let tls = if self.tls.is_empty() { &node.tls } else { &self.tls };
        Ok(Cluster::new(tls::connector(tls.identity()?), &servers))
    }

    /// Whether the certificate is that of a client, which may use only some databases.
    pub fn is_limited(&self) -> anyhow::Result<bool> {
        let identity = match &self.config {
            Some(path) if self.tls.is_empty() => Settings::read_config(path)?.tls.identity()?,
            _ => self.tls.identity()?,
        };
        Ok(identity.is_some_and(|identity| identity.current().is_limited))
    }

    /// These options as shell arguments for another command, each preceded by a space.
    pub fn arguments(&self) -> String {
        let Self { servers, config, data, tls, .. } = self;
        let paths = [("config", config), ("data", data)].into_iter().chain(tls.paths());
        let paths = paths.filter_map(|(name, path)| Some((name, path.as_ref()?.display().to_string())));
        let all = (!servers.is_empty()).then(|| ("servers", servers.join(","))).into_iter().chain(paths);
        all.map(|(name, value)| format!(" --{name} {}", dqlite_archive::ownership::shell_word(&value)))
            .collect()
    }

    /// The directory of `--data`.
    pub fn directory(&self) -> Option<&std::path::Path> {
        self.data.as_deref()
    }

    /// How long to look for the leader.
    pub fn patience(&self) -> Duration {
        self.timeout
    }

    pub fn for_health(&self) -> health::Options {
        health::Options {
            patience: self.timeout,
            arguments: self.arguments(),
            directory: self.data.clone(),
            is_brief: false,
        }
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

/// Adds context to the error of a change: `what` failed, and whether it may have taken effect anyway.
pub fn changed<T>(result: Result<T, Error>, what: &str) -> anyhow::Result<T> {
    result.map_err(|error| {
        let hint =
            if error.is_in_doubt() { " for certain; dqlite-node status shows the outcome" } else { "" };
        anyhow::Error::from(error).context(format!("cannot {what}{hint}"))
    })
}
