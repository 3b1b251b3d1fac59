//! What a running node needs from the program around it, which owns the process, its signals and its exit.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use dqlite::admin::{ManagedServer, NodeId};
use tokio::sync::Notify;

/// The node calls these on the thread that runs it, in this order.
pub trait Host {
    /// The options are valid, and nothing has waited yet. The node will listen on these `HOST:PORT`s.
    fn prepare(&self, places: &[&str]) -> anyhow::Result<()>;

    /// Lets the time pass while the start waits for `reason`. An error ends the start.
    fn pause(&self, time: Duration, reason: &str) -> anyhow::Result<()>;

    /// Requests to read the certificate again at once.
    fn reloads(&self) -> Arc<Notify> {
        Arc::default()
    }

    /// The library runs, and the program may read its databases directly.
    fn handle_started(&self, _server: &ManagedServer) {}

    fn handle_serving(&self, id: NodeId, address: &str);

    /// Waits at most this long, and returns whether the node is to stop.
    fn wait_for_stop(&self, time: Duration) -> bool;

    fn handle_stopping(&self);

    /// The node stops because it cannot go on.
    fn handle_failure(&self, error: anyhow::Error);

    /// Waits for the result of the stop, whose errors are logged already. The node is as safe from an earlier exit as
    /// from a power cut; `report_timeout` logs what that risks.
    fn wait_for_end(&self, ended: &Receiver<anyhow::Result<()>>, report_timeout: &dyn Fn());
}
