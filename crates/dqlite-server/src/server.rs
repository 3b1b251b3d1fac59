//! Runs a node until its [`Process`] stops it.
//!
//! `start` decides whether the node founds, joins or restarts. `peers` coordinates empty nodes with `--peers`,
//! `founding` prepares the data of a new cluster, `cluster` queries other nodes, `network` handles connections, and
//! `running` starts, monitors and stops the library.

mod archiver;
mod attach;
mod cluster;
mod embedded;
mod extensions;
mod founding;
mod identity;
mod names;
mod network;
mod peers;
mod policy;
mod replacement;
mod restore_source;
mod running;
mod start;
mod stopping;

use std::fs;
use std::net::{IpAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use dqlite::admin::{ManagedServer, NodeId};
use dqlite_wire::tls::Identity;
use dqlite_wire::with_port;
use tokio::sync::Notify;

use crate::directory::{FirstStart, Member};
use crate::error::{Classify, ErrorKind};
use crate::refusal::Refusal;
use crate::settings::addresses::NO_ADDRESS;
use crate::settings::{KEPT, Settings, Sources, variables};
use archiver::ArchivePlan;
use network::{LibrarySocket, Network};
use start::Choice;
pub use start::run;
pub use stopping::TIMEOUT as STOP_TIMEOUT;

/// Timeout for connecting to a process on this machine, and for each of its responses.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Create a new cluster with this node as its first member. Only for an empty directory, and once in the life of a
    /// cluster
    #[arg(long, conflicts_with_all = ["join", "peers"])]
    new_cluster: bool,
    /// A file with any of the other options: `address = "10.0.0.1:9001"`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[arg(skip)]
    is_embedded: bool,
}

impl Options {
    fn read_config(&self) -> anyhow::Result<Option<Settings>> {
        let Some(config) = &self.config else { return Ok(None) };
        let mut file = Settings::read_config(config)?;
        if let Some(data) = self.settings.data.clone().or_else(|| file.data.clone()) {
            archiver::keep_in_place(&mut file, config, &data);
        }
        Ok(Some(file))
    }

    /// Reads the sources of options, and calls `body` with them and the data directory.
    fn with_sources<T>(
        &self,
        body: impl FnOnce(&Sources<'_>, &Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let file = self.read_config()?;
        let sources = Sources {
            command_line: &self.settings.clone().checked()?,
            file: file.as_ref(),
            in_environment: &|option: &str| !self.is_embedded && variables::sets(option),
            defaults: &if self.is_embedded { embedded::defaults() } else { Settings::default() },
        };
        let name = |config: &Path| config.display().to_string();
        let directory = match (sources.given().data, &self.config) {
            (Some(directory), _) => directory,
            (None, Some(config)) => bail!(Refusal::NoDirectoryInConfig { config: name(config) }),
            (None, None) => bail!(Refusal::NoDirectory),
        };
        if let Some(config) = &self.config
            && let Ok(stored) = fs::canonicalize(directory.join(KEPT))
            && fs::canonicalize(config).is_ok_and(|config| config == stored)
        {
            bail!(Refusal::ConfigIsStoredOptions { config: name(config) });
        }
        body(&sources, &directory)
    }
}

/// Whether the node founds a cluster, joins one, or already belongs to one.
#[derive(Debug, PartialEq, Eq)]
enum Start {
    NewCluster,
    /// With `--peers`, waiting for the peers may turn this into `NewCluster`.
    Join,
    /// The directory has a node of a program with go-dqlite's `app` package, or one that a restore or a recovery has left.
    Adopt {
        id: u64,
        members: Vec<Member>,
    },
    /// The only member of a cluster gets another address.
    Move {
        id: u64,
        from: String,
    },
    Restart,
}

impl Start {
    /// Whether the directory has no node yet.
    fn is_first(&self) -> bool {
        matches!(self, Self::NewCluster | Self::Join)
    }
}

/// A [`Choice`] whose certificate and archive are checked. Creating a plan has no side effects.
struct Plan {
    directory: PathBuf,
    is_embedded: bool,
    address: String,
    /// The address to listen on.
    bind: String,
    start: Start,
    settings: Settings,
    identity: Option<Arc<Identity>>,
    archive: Option<ArchivePlan>,
    /// The previous start's archive, if this start has a different one or `--archive off`.
    ended_archive: Option<String>,
    /// Lines for the log, about stored options.
    notes: Vec<String>,
}

impl Plan {
    fn new(
        choice: Choice,
        directory: &Path,
        kept: &Settings,
        is_embedded: bool,
        mut notes: Vec<String>,
    ) -> anyhow::Result<Self> {
        let Choice { mut settings, address, start, archive_owner } = choice;
        let bind = settings.bind.clone().unwrap_or_else(|| address.clone());
        let identity = settings.tls.node_identity()?;
        if identity.is_none()
            && !settings.options.is_on(&dqlite_formats::settings::INSECURE)
            && address != NO_ADDRESS
            && !is_local(&bind)
        {
            bail!(Refusal::Unprotected { place: bind });
        }
        let ended_archive = archiver::ended_location(&settings, kept);
        let mut archive = ArchivePlan::new(&mut settings, directory, &start)?;
        if let Some(archive) = &mut archive {
            if let Some((original, path)) = settings.original.clone().zip(archive_owner) {
                archive.leave_to(original, path, &mut notes);
            } else if !start.is_first() {
                archive.note_takeover(&settings, kept, &mut notes);
            }
        }
        let directory = directory.to_owned();
        Ok(Self {
            directory,
            is_embedded,
            address,
            bind,
            start,
            settings,
            identity,
            archive,
            ended_archive,
            notes,
        })
    }

    fn listen(&self) -> anyhow::Result<TcpListener> {
        TcpListener::bind(with_port(&self.bind))
            .with_context(|| format!("cannot listen on {}: give another --address, or --bind", self.bind))
            .classify(ErrorKind::Listen)
    }

    /// The TCP addresses to listen on.
    fn places(&self) -> Vec<&str> {
        let all = [self.bind.as_str()]
            .into_iter()
            .chain(self.settings.options.text(&dqlite_formats::settings::METRICS));
        all.filter(|it| !matches!(*it, "" | "off") && !it.starts_with('@')).collect()
    }

    /// The servers of `--join`, reached with this node's certificate.
    fn cluster_to_join(&self) -> dqlite_wire::Cluster {
        let servers =
            if self.start == Start::Join { &names::join_servers(self) } else { &self.settings.join };
        dqlite_wire::Cluster::new(crate::settings::tls::connector(self.identity.clone()), servers)
    }

    /// The ID and the members to pass to the library, if its own files do not have them.
    fn adopted(&self) -> Option<(u64, Vec<Member>)> {
        match &self.start {
            Start::Adopt { id, members } => Some((*id, members.clone())),
            Start::Move { id, .. } => {
                Some((*id, vec![Member { id: *id, address: self.address.clone(), role: 0 }]))
            }
            Start::NewCluster | Start::Join | Start::Restart => None,
        }
    }
}

/// Whether only this machine can connect to the address. A name that is not found is not local.
fn is_local(address: &str) -> bool {
    let found = with_port(address)
        .to_socket_addrs()
        .map(|found| found.map(|place| place.ip()).collect::<Vec<IpAddr>>());
    found.is_ok_and(|found| !found.is_empty() && found.iter().all(IpAddr::is_loopback))
}

/// What a running node needs from the program around it, which owns the process, its signals and its exit.
///
/// The node calls these methods on the thread that runs it, in this order.
pub trait Process {
    /// Called after the options are validated, and before the start first waits. The node will listen on these
    /// `HOST:PORT`s.
    fn prepare(&self, places: &[&str]) -> anyhow::Result<()>;

    /// Called if an earlier run may have left commits that the archive lacks. The archive still lacks them if the program
    /// ends before [`Self::handle_serving`].
    fn expect_archive(&self) {}

    /// Returns the function that a node with an archive calls, on any thread, just before it takes writes. From then on a
    /// request to stop must wait for [`Self::wait_for_stop`], which follows within seconds.
    fn stop_deferral(&self) -> fn() {
        || {}
    }

    /// Sleeps for `time` while the start waits for `reason`. An error ends the start.
    fn pause(&self, time: Duration, reason: &str) -> anyhow::Result<()>;

    /// Returns the notifier through which the host requests an immediate reload of the certificate.
    fn reloads(&self) -> Arc<Notify> {
        Arc::default()
    }

    /// Called once the library runs. From then on the program may read its databases directly.
    fn handle_started(&self, _server: &ManagedServer) {}

    fn handle_serving(&self, id: NodeId, address: &str);

    /// Waits at most this long, and returns whether the node is to stop.
    fn wait_for_stop(&self, time: Duration) -> bool;

    fn handle_stopping(&self);

    /// Called when the node stops because of a fatal error.
    fn handle_failure(&self, error: anyhow::Error);

    /// Waits for the result of the stop, whose errors are logged already. Exiting earlier is as safe as a power cut;
    /// `report_timeout` logs what is at risk then.
    fn wait_for_end(&self, ended: &Receiver<anyhow::Result<()>>, report_timeout: &dyn Fn());
}
