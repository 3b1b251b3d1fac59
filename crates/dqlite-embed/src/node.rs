//! The handle of an embedded node.
//!
//! Every handle is a client of the node in its directory, through local access (`route`), whichever process runs that.
//! The directory's `supervisor` thread runs the node whenever no other does.

mod builder;
mod commit_mark;
mod database_options;
mod databases;
mod folder;
mod fork;
mod replica;
mod route;
mod status;
mod supervisor;

use std::fmt::{self, Debug, Formatter};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_server::server::Options;

use crate::error::{Error, ErrorKind};
pub use builder::{Builder, Cancellation};
pub use database_options::DatabaseOptions;
pub use status::{Health, Member, Role};
use supervisor::{Supervisor, WaitCallback};

/// The interval for polling a node that is not ready.
const READY_POLL: Duration = Duration::from_millis(20);

/// How long a ready node waits for the first check of its archive.
const ARCHIVE_WAIT: Duration = Duration::from_secs(3);

/// A node of a cluster, which runs until this is dropped. Threads share it by reference or in an `Arc`.
#[must_use = "dropping the node stops it"]
pub struct Node {
    directory: PathBuf,
    supervisor: Supervisor,
}

impl Node {
    /// A node with its data in `directory`. That is created if it is missing, but its parent must exist.
    pub fn builder(directory: impl Into<PathBuf>) -> Builder {
        Builder::new(directory.into())
    }

    /// The path under which this process's SQLite opens a database of the cluster. Its first use creates the database.
    ///
    /// The file only names the database, so a copy of it is not a backup. A name has at most 240 bytes, where each one
    /// counts as three unless it is one of `a-z`, `0-9`, `_` and `-`. It must not end with `-wal` or `-journal`.
    pub fn database(&self, name: &str) -> Result<PathBuf, Error> {
        self.database_with(name, "")
    }

    /// As [`database`](Self::database), with options for the connections that open this path.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # let folder = tempfile::tempdir()?;
    /// # let node = dqlite_embed::Node::builder(folder.path()).start()?;
    /// let options = dqlite_embed::DatabaseOptions::new().stale(Duration::from_secs(5)).read_only(true);
    /// let reports = rusqlite::Connection::open(node.database_with_options("app", &options)?)?;
    /// # reports.execute_batch("CREATE TABLE notes (text)").unwrap_err();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn database_with_options(&self, name: &str, options: &DatabaseOptions) -> Result<PathBuf, Error> {
        self.database_with(name, &options.text())
    }

    /// As [`database_with_options`](Self::database_with_options), with the options as text, joined by `&`.
    ///
    /// | Option | Meaning |
    /// |---|---|
    /// | `provisional` | writes build on commits that are still being replicated: faster with many writers, but only a successful commit is certain |
    /// | `stale=5s` | reads may be this old, and then need no message to the leader |
    /// | `stale=forever` | reads use this node's newest committed state, even while it is cut off |
    /// | `wait=10s` | how long to wait for the write lock without a busy handler |
    /// | `connect=15s` | how long to look for a leader, or `forever` |
    /// | `mode=ro` | the connection cannot write |
    ///
    /// A number alone is milliseconds. A process sees its own writes with any of these, except that `stale=forever` can go back
    /// by about two seconds after its node has crashed.
    ///
    /// ```
    /// # let folder = tempfile::tempdir()?;
    /// # let node = dqlite_embed::Node::builder(folder.path()).start()?;
    /// let reports = rusqlite::Connection::open(node.database_with("app", "stale=5s&mode=ro")?)?;
    /// # reports.execute_batch("CREATE TABLE notes (text)").unwrap_err();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn database_with(&self, name: &str, options: &str) -> Result<PathBuf, Error> {
        folder::stub(&self.directory, name, options)
    }

    /// The names of the cluster's databases, sorted. A database exists from its first write.
    pub fn databases(&self) -> Result<Vec<String>, Error> {
        self.ask(databases::list)
    }

    /// Deletes a database on all members, if it exists. Open connections and later ones find it empty.
    ///
    /// Removing a database's path deletes no data. After an error the database may be deleted or not: call this again.
    pub fn delete_database(&self, name: &str) -> Result<(), Error> {
        folder::check_name(name)?;
        self.ask(|route| databases::delete(route, name))
    }

    /// Waits until the node has a leader, has caught up and has its role, as `/readyz` reports it.
    ///
    /// It then waits up to 3 s for the archive's first check, so that [`health`](Self::health) has its result. A slow or
    /// failing archive causes no error here.
    ///
    /// A node that replaces a lost voter gets its role only after the grace period, by default 60 s.
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<(), Error> {
        let begun = Instant::now();
        let Some(reason) = self.unready_after(timeout)? else {
            let ready = Instant::now();
            while self.pause_for_archive(ready, timeout.saturating_sub(begun.elapsed())) {}
            return Ok(());
        };
        Err(Error::new(
            ErrorKind::TimedOut,
            format_args!("the node is not ready after {timeout:?}: {reason}"),
        ))
    }

    /// Waits like `wait_until_ready`, but returns the reason instead of a timeout error, so that `dqlite-loadable` can
    /// wait in short steps.
    #[doc(hidden)]
    pub fn unready_after(&self, timeout: Duration) -> Result<Option<String>, Error> {
        let begun = Instant::now();
        loop {
            self.supervisor.check()?;
            let reason = match self.ask(|it| status::unready(it, timeout.saturating_sub(begun.elapsed()))) {
                Ok(None) => return Ok(None),
                Ok(Some(reason)) => reason,
                Err(error) if error.kind() == ErrorKind::Removed => return Err(error),
                Err(error) => error.to_string(),
            };
            if begun.elapsed() >= timeout {
                return Ok(Some(reason));
            }
            dqlite_wire::pause(READY_POLL);
        }
    }

    /// One step of the wait for the archive's first check, for a node that has been `ready` since then. `left` is the rest of
    /// the caller's timeout. Returns whether to call this again.
    #[doc(hidden)]
    pub fn pause_for_archive(&self, ready: Instant, left: Duration) -> bool {
        let left = left.min(ARCHIVE_WAIT.saturating_sub(ready.elapsed()));
        let is_pending = !left.is_zero()
            && self.ask(|route| status::is_archive_unchecked(route, &self.directory, left)).unwrap_or(false);
        if is_pending {
            dqlite_wire::pause(READY_POLL);
        }
        is_pending
    }

    /// The problems of the cluster, by the same checks as `dqlite-node status`.
    /// A call also starts probes of the disks and links. Later calls report those that take long.
    pub fn health(&self) -> Result<Health, Error> {
        self.ask(|route| status::health(route, &self.directory))
    }

    /// The leader, or `None` if none answers within two seconds.
    pub fn leader(&self) -> Result<Option<Member>, Error> {
        self.ask(status::leader)
    }

    /// The members as the leader lists them; without a leader, as this node last knew them.
    pub fn members(&self) -> Result<Vec<Member>, Error> {
        self.ask(status::members)
    }

    /// Whether this handle only uses a node that another process or handle runs. That ends when it takes over.
    pub fn is_attached(&self) -> bool {
        !self.supervisor.runs_node()
    }

    /// Hands leadership over, finishes the archive and stops the node. Dropping does the same, and only logs errors.
    /// An attached handle leaves the node running.
    ///
    /// This waits up to 30 seconds. Connections that outlive the node fail, unless another process has taken over.
    pub fn stop(mut self) -> Result<(), Error> {
        self.supervisor.stop()
    }

    fn start(directory: PathBuf, options: Option<Options>, on_wait: WaitCallback<'_>) -> Result<Self, Error> {
        let supervisor = Supervisor::start(&directory, options.map(Arc::new), on_wait)?;
        // Register the VFS after the node has started: the library configures SQLite only if nothing has used SQLite
        // yet.
        route::register().map_err(|text| Error::new(ErrorKind::Failed, text))?;
        Ok(Self { directory, supervisor })
    }

    /// Runs a request against the node. If it fails, the supervisor's error is preferred, since that names the cause.
    fn ask<T>(
        &self,
        question: impl FnOnce(&route::Route) -> Result<T, dqlite_wire::Error>,
    ) -> Result<T, Error> {
        self.supervisor.check()?;
        question(&route::Route::to(&self.directory)).map_err(|error| {
            self.supervisor.failure().unwrap_or_else(|| Error::of(&error.into(), ErrorKind::Unavailable))
        })
    }
}

impl Debug for Node {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("directory", &self.directory).finish_non_exhaustive()
    }
}
