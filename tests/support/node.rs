//! A node in the test's own process, on a directory and a port of its own.

use std::path::Path;

use dqlite::base::NodeId;
use dqlite::runtime::net::listener::Listener;
use dqlite::runtime::settings::Settings;
use dqlite::runtime::{NodeOptions, RunningNode};
use tempfile::TempDir;

/// A running node. It stops when dropped; its directory is deleted then.
pub struct TestNode {
    node: Option<RunningNode>,
    address: String,
    directory: TempDir,
    options: NodeOptions,
}

impl TestNode {
    /// A bootstrapped node with the C library's defaults.
    pub fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// The same, with other options.
    pub fn start_with(change: impl FnOnce(&mut NodeOptions)) -> Self {
        dqlite::runtime::logging::install_from_environment();
        // So the whole suite can run in another threading mode of SQLite, as with the C API.
        let settings = Settings::from_environment().unwrap();
        dqlite::sqlite::threads::initialise(settings.sqlite_threads).unwrap();
        let directory = TempDir::new().unwrap();
        let listener = Listener::bind(b"127.0.0.1:0").unwrap();
        let address = listener.ip_address().unwrap().to_string();
        let mut options = options(directory.path(), &address);
        change(&mut options);
        let node = RunningNode::start(options.clone(), listener).unwrap();
        Self { node: Some(node), address, directory, options }
    }

    /// Stops the node and starts it again on its directory, at the same address and with the same options.
    pub fn restart(&mut self) {
        self.stop();
        self.start_again();
    }

    /// Changes the options for the next start.
    pub fn change_options(&mut self, change: impl FnOnce(&mut NodeOptions)) {
        change(&mut self.options);
    }

    /// Stops the node, if it runs. For other nodes that looks the same as a killed process.
    pub fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            assert_eq!(node.stop(), 0);
        }
    }

    /// Stops the node, and returns the number of statements that had not ended by then.
    pub fn stop_and_count_abandoned(mut self) -> u64 {
        let node = self.node.take().unwrap();
        assert_eq!(node.stop(), 0);
        node.abandoned_statements()
    }

    /// Starts a stopped node on its directory, at the same address and with the same options.
    pub fn start_again(&mut self) {
        let listener = Listener::bind(self.address.as_bytes()).unwrap();
        self.node = Some(RunningNode::start(self.options.clone(), listener).unwrap());
    }

    /// Stops the node and starts it again on its directory, at another port.
    pub fn move_elsewhere(&mut self) {
        self.stop();
        self.start_elsewhere(None);
    }

    /// Starts a stopped node on its directory, at another port, where it declares this address, or its own.
    pub fn start_elsewhere(&mut self, declared: Option<&str>) {
        let listener = Listener::bind(b"127.0.0.1:0").unwrap();
        self.address = listener.ip_address().unwrap().to_string();
        self.options.address = declared.unwrap_or(&self.address).to_owned();
        self.node = Some(RunningNode::start(self.options.clone(), listener).unwrap());
    }

    /// Whether the node runs.
    pub fn is_running(&self) -> bool {
        self.node.is_some()
    }

    /// The address for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The durations of the event loop's turns.
    pub fn loop_latency(&self) -> dqlite::base::histogram::Latencies {
        self.node.as_ref().unwrap().loop_latency()
    }

    pub fn stats(&self) -> dqlite::node::stats::NodeStats {
        self.node.as_ref().unwrap().report().unwrap().stats
    }

    /// The numbers of snapshots sent to others, and received.
    pub fn snapshots_sent_and_received(&self) -> (u64, u64) {
        let counts = self.node.as_ref().unwrap().report().unwrap().stats.snapshots;
        (counts.sent, counts.received)
    }

    /// The address of its metrics endpoint, if it has one at an IP address.
    pub fn metrics_address(&self) -> Option<std::net::SocketAddr> {
        self.node.as_ref()?.metrics_address()
    }

    /// The data directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop();
        }
    }
}

/// Options with the C library's defaults.
pub fn options(directory: &Path, address: &str) -> NodeOptions {
    NodeOptions {
        id: NodeId(1),
        address: address.to_owned(),
        directory: directory.to_owned(),
        settings: Settings::from_environment().unwrap(),
        ..NodeOptions::default()
    }
}
