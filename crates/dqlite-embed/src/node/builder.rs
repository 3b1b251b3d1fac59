//! The options of a start.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use clap::{Args, Command, FromArgMatches};

use super::Node;
use crate::error::{Error, ErrorKind};
use crate::server::Options;
use crate::settings::Settings;

/// The options of a [`Node`], which are those of `dqlite-node`.
///
/// The directory keeps them: an option that a later start leaves out keeps its value, the address included. Give all
/// processes on a directory the same options, since any of them may be the first. `DQLITE_NODE_*` variables are not read.
#[derive(Clone, Debug)]
#[must_use = "only `start` starts the node"]
pub struct Builder {
    directory: PathBuf,
    options: BTreeMap<String, OsString>,
    config: Option<PathBuf>,
    timeout: Duration,
    cancellation: Cancellation,
}

impl Builder {
    pub(super) fn new(directory: PathBuf) -> Self {
        let (options, cancellation) = Default::default();
        Self { directory, options, config: None, timeout: Duration::MAX, cancellation }
    }

    /// The `HOST:PORT` at which other nodes and clients reach this node. Unless it is a loopback address, it needs
    /// [`tls`](Self::tls). A node that never had an address opens no port.
    pub fn address(self, address: impl Into<String>) -> Self {
        self.set("address", address.into())
    }

    /// The `HOST:PORT` to listen on, if that differs from the address, as in a container.
    pub fn bind(self, address: impl Into<String>) -> Self {
        self.set("bind", address.into())
    }

    /// The addresses of all nodes, this one included, the same on each. An empty node joins their cluster. If all are
    /// empty, they wait for each other, and one creates it. Without peers, an empty node creates a cluster of its own.
    pub fn peers(self, addresses: impl IntoIterator<Item: Into<String>>) -> Self {
        self.set("peers", addresses.into_iter().map(Into::into).collect::<Vec<String>>().join(","))
    }

    /// The node's certificate and key, in PEM files such as `dqlite-node certificate` makes. Renewed files take effect
    /// without a restart.
    pub fn tls(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.set("cert", cert.into()).set("key", key.into())
    }

    /// The certificates to trust; by default those in the file of the node's certificate.
    pub fn ca(self, file: impl Into<PathBuf>) -> Self {
        self.set("ca", file.into())
    }

    /// Stores every commit in a directory, or with the feature `s3` in `s3://BUCKET/PREFIX`.
    pub fn archive(self, location: impl Into<String>) -> Self {
        self.set("archive", location.into())
    }

    /// A configuration file of `dqlite-node`. The builder's directory and options take precedence.
    pub fn config(mut self, file: impl Into<PathBuf>) -> Self {
        self.config = Some(file.into());
        self
    }

    /// Any option of the configuration file, with its value as on the command line. `pages` is `write` by default,
    /// `log-level` has no effect, and `extension` applies to all nodes of the process.
    ///
    /// ```
    /// # use dqlite_embed::{ErrorKind, Node};
    /// # let folder = tempfile::tempdir()?;
    /// # let directory = folder.path();
    /// let builder = Node::builder(directory).option("memory", "1G").option("voters", 2);
    /// assert_eq!(builder.start().unwrap_err().kind(), ErrorKind::InvalidOption); // not an odd number
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn option(self, name: &str, value: impl Display) -> Self {
        self.set(name, value.to_string())
    }

    /// Limits how long [`start`](Self::start) waits; there is no limit by default. Giving up takes up to a second more.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Lets another thread end [`start`](Self::start). A node that has started is not affected.
    pub fn cancellation(mut self, cancellation: &Cancellation) -> Self {
        self.cancellation = cancellation.clone();
        self
    }

    /// Starts the node, or attaches to the one that runs in the directory. Blocks until it is a member of a cluster, which
    /// may have no leader yet: see [`Node::wait_until_ready`].
    pub fn start(self) -> Result<Node, Error> {
        let begun = Instant::now();
        let options = self.parse().map_err(|error| Error::new(ErrorKind::InvalidOption, error))?;
        Node::start(&self.directory, options, &|reason| {
            if self.cancellation.is_cancelled() {
                return Err(Error::new(
                    ErrorKind::Cancelled,
                    format_args!("the start was cancelled: {reason}"),
                ));
            }
            if begun.elapsed() >= self.timeout {
                let text = format!("the node has not started within {:?}: {reason}", self.timeout);
                return Err(Error::new(ErrorKind::TimedOut, text));
            }
            Ok(())
        })
    }

    fn set(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.options.insert(name.to_owned(), value.into());
        self
    }

    /// Uses the parser of the command line, so that both accept the same values.
    fn parse(&self) -> anyhow::Result<Options> {
        let known = Settings::keys();
        for name in self.options.keys() {
            ensure!(known.contains(name), "one of the options {} expected, found {name:?}", known.join(", "));
            ensure!(name != "data", "data: the directory is the argument of Node::builder");
        }
        let arguments = self
            .options
            .iter()
            .map(|(name, value)| OsString::from_iter([OsStr::new(&format!("--{name}=")), value]));
        let matches =
            Settings::augment_args(Command::new("").no_binary_name(true)).try_get_matches_from(arguments);
        let settings = matches.and_then(|matches| Settings::from_arg_matches(&matches)).map_err(|error| {
            // Further paragraphs explain the command line.
            let text = error.to_string();
            let lines =
                text.trim_start_matches("error: ").lines().map(str::trim).take_while(|line| !line.is_empty());
            anyhow!(lines.collect::<Vec<_>>().join(" "))
        })?;
        Options::embedded(settings, self.config.as_deref())
    }
}

/// Ends a [start](Builder::cancellation) from another thread. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// One that is not cancelled yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes all starts with it fail, now and later. A signal handler may call this.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether [`cancel`](Self::cancel) was called on it or on a clone.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
