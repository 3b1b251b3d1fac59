//! Node as a handle of the C API: created, configured, bound, started and stopped, but never started twice.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::directory;
use super::failure::{AdminError, Code};
use super::member::Member;
use super::recover::{self, LastEntry};
use super::restore::{self, DatabaseFile};
use crate::base::NodeId;
use crate::disk::DirectoryLock;
use crate::runtime::event_loop::{IdentityHandle, WriteGate};
use crate::runtime::metrics::health::LeaderList;
use crate::runtime::net::connector::Connector;
use crate::runtime::net::listener::Listener;
use crate::runtime::os::threads::with_full_stack;
use crate::runtime::settings::{SettingValues, Settings};
use crate::runtime::{NodeOptions, RunningNode, logging};
use crate::sqlite::threads;

/// A node and its phase.
pub struct Node {
    options: NodeOptions,
    /// An invalid address or environment variable, to be reported at start.
    invalid: Option<String>,
    /// The reason why the last address could not be bound, in brackets; or empty.
    refused_address: String,
    phase: Phase,
}

enum Phase {
    /// Create or start failed: the node cannot be used.
    Failed,
    /// The node is not started; it may have an address.
    Created(Option<Listener>),
    Running(Box<RunningNode>),
    /// The node was stopped; another start needs a new node.
    Stopped,
}

impl Node {
    /// Creates a node for the data directory `directory`. After a failure there is a node, too, which has the
    /// error.
    pub fn create(
        id: NodeId,
        address: Option<&[u8]>,
        directory: Option<&[u8]>,
    ) -> (Self, Option<AdminError>) {
        Self::create_with(id, address, directory, &SettingValues::default())
    }

    /// As [`Self::create`], with settings in place of their environment variables.
    pub fn create_with(
        id: NodeId,
        address: Option<&[u8]>,
        directory: Option<&[u8]>,
        given: &SettingValues,
    ) -> (Self, Option<AdminError>) {
        let path = PathBuf::from(OsStr::from_bytes(directory.unwrap_or_default()));
        let mut options = NodeOptions { id, directory: path, ..NodeOptions::default() };
        let mut invalid = None;
        match std::str::from_utf8(address.unwrap_or_default()) {
            Ok(address) => address.clone_into(&mut options.address),
            Err(_) => invalid = Some("dqlite_node_start(): expected an address in UTF-8".to_owned()),
        }
        let failure = if address.is_none() {
            Some(AdminError::misuse("dqlite_node_create(): expected an address, found NULL"))
        } else if directory.is_none() {
            Some(AdminError::misuse("dqlite_node_create(): expected a data directory, found NULL"))
        } else {
            directory::prepare(&options.directory).err().map(AdminError::error)
        };
        let phase = if failure.is_some() { Phase::Failed } else { Phase::Created(None) };
        // The earliest moment: the host has configured SQLite before it creates a node.
        let settings = Settings::with_environment(given).and_then(|settings| {
            if !settings.keeps_memory_statistics && !threads::disable_memory_statistics() {
                log::warn!("SQLite's memory statistics cannot be turned off: the program has used SQLite already");
            }
            let mode = threads::initialise(settings.sqlite_threads).map_err(|error| error.to_string())?;
            if mode.single {
                log::info!(
                    "SQLite is in single-thread mode: its calls are serialised (locked: {}); a host that uses SQLite \
                     itself is better off with threads (go-dqlite: GO_DQLITE_MULTITHREAD=1)",
                    mode.locked
                );
            }
            Ok(settings)
        });
        match settings {
            Ok(settings) => options.apply_settings(settings),
            Err(text) => invalid = invalid.or(Some(text)),
        }
        (Self { options, invalid, refused_address: String::new(), phase }, failure)
    }

    /// Changes a setting that is fixed once the node runs.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` while the node runs, or the error of `change`.
    pub fn configure<R>(
        &mut self,
        change: impl FnOnce(&mut NodeOptions) -> Result<R, AdminError>,
    ) -> Result<R, AdminError> {
        self.not_running()?;
        change(&mut self.options)
    }

    /// Whether the environment forbids this node to vote.
    pub fn never_votes(&self) -> bool {
        self.options.settings.core.never_votes
    }

    /// Changes a setting that may change at any time.
    pub fn adjust(&mut self, change: impl FnOnce(&mut NodeOptions)) {
        change(&mut self.options);
        if let Phase::Running(running) = &self.phase {
            running.set_role_targets(self.options.target_voters, self.options.target_standbys);
        }
    }

    /// Sets the failure domain, with immediate effect.
    pub fn set_failure_domain(&mut self, code: u64) {
        self.options.failure_domain = code;
        if let Phase::Running(running) = &self.phase {
            running.set_failure_domain(code);
        }
    }

    /// Sets the connector to peers; `None` is the default one.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` while the node runs.
    pub fn set_connector(&mut self, connector: Option<Connector>) -> Result<(), AdminError> {
        self.not_running()?;
        self.options.connector = connector.unwrap_or_default();
        Ok(())
    }

    /// Binds the address, and releases the previous one. Returns the address for the C API.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` while the node runs; `DQLITE_ERROR` if the address cannot be bound. The previous
    /// address then stays bound.
    pub fn bind(&mut self, address: &[u8]) -> Result<Vec<u8>, AdminError> {
        self.not_running()?;
        let listener = Listener::bind(address).map_err(|error| {
            let address = String::from_utf8_lossy(address);
            let text = format!("dqlite_node_set_bind_address(): '{address}': {error}");
            self.refused_address = format!(" ({text})");
            AdminError::error(text)
        })?;
        let reported = listener.reported().to_vec();
        match &mut self.phase {
            Phase::Created(place) => *place = Some(listener),
            Phase::Failed | Phase::Running(_) | Phase::Stopped => {
                let text = "bind: expected a new node, found one that failed or was stopped";
                return Err(AdminError::logged(Code::Misuse, text));
            }
        }
        Ok(reported)
    }

    /// Starts the node.
    ///
    /// # Errors
    /// The reason as text. After that the node cannot be used any more, unless it runs already.
    pub fn start(&mut self) -> Result<(), AdminError> {
        logging::install_from_environment();
        crate::runtime::settings::warn_of_unknown_variables();
        match &self.phase {
            Phase::Created(Some(_)) => {}
            Phase::Running(_) => return Err(self.in_use()),
            Phase::Created(None) => {
                let text = format!(
                    "dqlite_node_start(): expected a bind address, but none was set{}",
                    self.refused_address
                );
                return Err(AdminError::misuse(text));
            }
            Phase::Failed | Phase::Stopped => {
                return Err(AdminError::misuse("dqlite_node_start(): expected a new node, found a used one"));
            }
        }
        if let Some(text) = &self.invalid {
            return Err(AdminError::error(text.clone()));
        }
        let Phase::Created(Some(listener)) = std::mem::replace(&mut self.phase, Phase::Failed) else {
            return Err(AdminError::silent(Code::Misuse));
        };
        let options = self.options.clone();
        let running = with_full_stack("dqlite-start", || RunningNode::start(options, listener))
            .map_err(|error| AdminError::error(format!("cannot start a thread: {error}")))?
            .map_err(|error| AdminError { code: start_code(error.code), text: Some(error.text) })?;
        self.phase = Phase::Running(Box::new(running));
        log::debug!("node {}: started in '{}'", self.options.id, self.options.directory.display());
        Ok(())
    }

    /// The error for starting a running node. It has the message that a second node would get from the
    /// directory lock.
    fn in_use(&self) -> AdminError {
        match DirectoryLock::take(&self.options.directory) {
            Err(error) => AdminError::error(error.to_string()),
            Ok(_) => AdminError::error("couldn't lock the raft directory: the node is already running"),
        }
    }

    /// Stops the node.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` if the node does not run, or the code of a thread that had failed.
    pub fn stop(&mut self) -> Result<(), AdminError> {
        self.running("stop")?;
        let Phase::Running(running) = std::mem::replace(&mut self.phase, Phase::Stopped) else {
            return Ok(());
        };
        let result = running.stop();
        log::debug!("node {}: stopped with {result}", self.options.id);
        if result == 0 {
            return Ok(());
        }
        let text = format!("stop: node {} had failed before, with {result}", self.options.id);
        Err(AdminError::logged(start_code(result), text))
    }

    /// Transfers leadership and the vote to other nodes, if there are any.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` if the node does not run, `DQLITE_ERROR` if no other node can take over.
    pub fn handover(&self) -> Result<(), AdminError> {
        self.running("handover")?.hand_over().map_err(|text| {
            // The usual result in a cluster of voters only.
            log::info!("node {}: nothing more to hand over: {text}", self.options.id);
            AdminError::silent(Code::Error)
        })
    }

    /// See [`RunningNode::offer_socket_file`].
    pub fn offer_socket_file(&self) {
        if let Ok(running) = self.running("socket file") {
            running.offer_socket_file();
        }
    }

    /// See [`RunningNode::local_replica`].
    pub fn local_replica(&self) -> Option<std::sync::Arc<super::LocalReplica>> {
        self.running("local replica").ok()?.local_replica()
    }

    /// A handle that ends this node's writes ahead of its stop.
    pub fn write_gate(&self) -> WriteGate {
        self.running("write gate").map(RunningNode::write_gate).unwrap_or_default()
    }

    /// The shared cell that receives the leader's list of members, for the health checks of a running node.
    pub fn leader_list(&self) -> LeaderList {
        self.running("leader list").map(RunningNode::leader_list).unwrap_or_default()
    }

    /// As [`RunningNode::set_not_ready`], if the node runs.
    pub fn set_not_ready(&self, reason: Option<String>) {
        if let Ok(node) = self.running("readiness") {
            node.set_not_ready(reason);
        }
    }

    /// Checks that the node still serves. Blocks briefly.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` if the node does not run, `DQLITE_ERROR` with the reason if it has failed.
    pub fn check(&self) -> Result<(), AdminError> {
        self.running("check")?.failure().map_or(Ok(()), |text| Err(AdminError::error(text)))
    }

    /// The identity of the node's cluster.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` if the node does not run.
    pub fn identity(&self) -> Result<IdentityHandle, AdminError> {
        Ok(self.running("identity")?.identity())
    }

    /// Makes `members` the whole cluster, from the end of this node's log on.
    ///
    /// # Errors
    /// `DQLITE_ERROR` if the directory is in use or cannot be loaded.
    pub fn recover(&mut self, members: Vec<Member>) -> Result<(), AdminError> {
        logging::install_from_environment();
        match &self.phase {
            // The lock refuses a running node.
            Phase::Created(_) | Phase::Running(_) | Phase::Stopped => {
                recover::recover(&self.options, members)
            }
            Phase::Failed => {
                Err(AdminError::misuse("raft_recover(): expected a new node, found one that failed"))
            }
        }
    }

    /// Makes the node's empty directory that of a new cluster with these databases.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` for a node that was started; else as [`restore::restore`].
    pub fn restore(&mut self, databases: &[DatabaseFile]) -> Result<(), AdminError> {
        logging::install_from_environment();
        match &self.phase {
            Phase::Created(_) => restore::restore(&self.options, databases),
            Phase::Failed | Phase::Running(_) | Phase::Stopped => {
                Err(AdminError::misuse("dqlite_node_restore(): expected a node that was never started"))
            }
        }
    }

    /// The last entry of the node's log.
    ///
    /// # Errors
    /// `DQLITE_MISUSE` while the node runs, `DQLITE_ERROR` if the log cannot be loaded.
    pub fn describe_last_entry(&self) -> Result<LastEntry, AdminError> {
        match &self.phase {
            Phase::Created(_) | Phase::Stopped => recover::describe_last_entry(&self.options),
            Phase::Failed | Phase::Running(_) => Err(AdminError::misuse(
                "dqlite_node_describe_last_entry(): expected a node that was neither started nor failed",
            )),
        }
    }

    fn not_running(&self) -> Result<(), AdminError> {
        match &self.phase {
            Phase::Failed | Phase::Created(_) | Phase::Stopped => Ok(()),
            Phase::Running(_) => {
                let text =
                    format!("setting: expected a stopped node, but node {} is running", self.options.id);
                Err(AdminError::logged(Code::Misuse, text))
            }
        }
    }

    fn running(&self, call: &str) -> Result<&RunningNode, AdminError> {
        match &self.phase {
            Phase::Running(running) => Ok(running),
            Phase::Failed | Phase::Created(_) | Phase::Stopped => {
                let text =
                    format!("{call}: expected a running node, but node {} is not running", self.options.id);
                Err(AdminError::logged(Code::Misuse, text))
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if matches!(self.phase, Phase::Running(_)) {
            // There is no caller for the result.
            let _ = self.stop();
        }
    }
}

fn start_code(code: i32) -> Code {
    match code {
        2 => Code::Misuse,
        3 => Code::NoMemory,
        _ => Code::Error,
    }
}
