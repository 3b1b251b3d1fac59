//! The options of a start.

use std::cell::Cell;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dqlite::admin::LocalNode;
use dqlite_server::connect::containers::{SOCKET_FILE_TIMEOUT, request_socket_file};
use dqlite_server::messages::log;
use dqlite_server::server::Options;
use dqlite_server::settings::NamedOptions;

use super::Node;
use super::folder::{self, TransitionLock};
use super::supervisor::{ATTACH_TIMEOUT, POLL, WaitCallback};
use crate::error::{Error, ErrorKind};

/// The delay before a waiting start first logs its reason, and the interval between repeats.
const FIRST_NOTICE: Duration = Duration::from_secs(3);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// How long a start that only attaches, and has no timeout, waits for another process to take over.
const TAKEOVER_GRACE: Duration = Duration::from_secs(2);

/// The options of a [`Node`], which are those of `dqlite-node`.
///
/// The directory keeps them: an option that a later start leaves out keeps its value, the address included. Give all
/// processes on a directory the same options, since any of them may be the first. `DQLITE_NODE_*` variables are not read.
///
/// A copy of a directory inherits neither the archive nor the address: give them again, or as `off`.
#[derive(Clone, Debug)]
#[must_use = "only `start` starts the node"]
pub struct Builder {
    directory: PathBuf,
    options: NamedOptions,
    config: Option<PathBuf>,
    timeout: Option<Duration>,
    only_attaches: bool,
    cancellation: Cancellation,
}

impl Builder {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            options: NamedOptions::default(),
            config: None,
            timeout: None,
            only_attaches: false,
            cancellation: Cancellation::new(),
        }
    }

    /// The `HOST:PORT` at which other nodes and clients reach this node. Unless it is a loopback address, it needs
    /// [`tls`](Self::tls); without that, only root and the node's user may connect.
    /// A node that never had an address opens no port, and `off` removes a stored address.
    pub fn address(self, address: impl Into<String>) -> Self {
        self.set("address", address.into())
    }

    /// The `HOST:PORT` to listen on, if that differs from the address, as in a container.
    pub fn bind(self, address: impl Into<String>) -> Self {
        self.set("bind", address.into())
    }

    /// The addresses of all nodes, this one included, the same on each. An empty node joins their cluster. If all are
    /// empty, they wait for each other, and one creates it. Without peers, an empty node creates a cluster of its own.
    /// A blank list fails the start.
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

    /// Makes a handle that never creates a cluster, runs the node or takes over, as for scripts and cron jobs. If no process
    /// runs the node, the start fails with [`ErrorKind::Unavailable`]; with a [`timeout`](Self::timeout) it waits for one.
    pub fn attach_only(mut self, only_attaches: bool) -> Self {
        self.only_attaches = only_attaches;
        self
    }

    /// Limits how long [`start`](Self::start) waits; there is no limit by default. Giving up takes up to a second more.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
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
        let notice = Cell::new(FIRST_NOTICE);
        let started = self.start_with(&|wait_reason| {
            let reason = wait_reason.unwrap_or("it is still starting");
            if self.cancellation.is_cancelled() {
                return Err(Error::new(
                    ErrorKind::Cancelled,
                    format_args!("the start was cancelled: {reason}"),
                ));
            }
            if let Some(limit) = self.timeout
                && begun.elapsed() >= limit
            {
                let text = format!("the node has not started within {limit:?}: {reason}");
                return Err(Error::new(ErrorKind::TimedOut, text));
            }
            if wait_reason.is_some() && begun.elapsed() >= notice.get() {
                notice.set(begun.elapsed() + NOTICE_INTERVAL);
                log::warn(format_args!("the start in {} is waiting: {reason}", self.directory.display()));
            }
            Ok(())
        });
        started.map_err(|error| error.for_program(&self.options))
    }

    fn set(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.options.set(name, value.into());
        self
    }

    fn start_with(&self, on_wait: WaitCallback<'_>) -> Result<Node, Error> {
        let mut options = self.parse().map_err(|error| Error::of(&error, ErrorKind::InvalidOption))?;
        on_wait(Some("it had not begun"))?;
        dqlite::admin::leave_log_to_program();
        if self.only_attaches {
            self.wait_for_other_process(on_wait)?;
        }
        let directory =
            folder::prepare(&self.directory).map_err(|error| Error::of(&error, ErrorKind::Directory))?;
        options.set_directory(directory.clone());
        Node::start(directory, (!self.only_attaches).then_some(options), on_wait)
    }

    fn parse(&self) -> anyhow::Result<Options> {
        let settings = self.options.parse()?;
        let options = Options::embedded(settings, self.config.as_deref())?;
        if !self.only_attaches {
            options.check_files()?;
            self.options.check_peers(self.config.as_deref())?;
        }
        Ok(options)
    }

    /// Waits until another process runs the node. Creates nothing, not even the directory.
    fn wait_for_other_process(&self, on_wait: WaitCallback<'_>) -> Result<(), Error> {
        let mut last_seen = Instant::now();
        let mut grace = TAKEOVER_GRACE;
        while let Err(error) = LocalNode::find(&self.directory, ATTACH_TIMEOUT) {
            let reason = format!("this start only attaches, and finds no node: {error}");
            if request_socket_file(&self.directory) {
                grace = SOCKET_FILE_TIMEOUT;
            }
            let is_starting = matches!(TransitionLock::try_take(&self.directory), Ok(None));
            if is_starting || error.kind() == std::io::ErrorKind::TimedOut {
                last_seen = Instant::now();
            } else if self.timeout.is_none() && last_seen.elapsed() >= grace {
                return Err(Error::new(ErrorKind::Unavailable, reason));
            }
            on_wait(Some(&reason))?;
            dqlite_wire::pause(POLL);
        }
        Ok(())
    }
}

/// Ends a [start](Builder::cancellation) from another thread. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Creates a token that is not cancelled yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes all starts that use this token fail, now and later. A signal handler may call this.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether [`cancel`](Self::cancel) was called on it or on a clone.
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
