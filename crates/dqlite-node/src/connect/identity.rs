//! Asks servers which cluster they belong to.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use dqlite_wire::{Cluster, NodeView};

/// How long a check waits for answers. A server that is silent must not hold up those that serve.
pub const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Limit for the servers of one check, each of which takes a thread.
const ASKED_MAX: usize = 64;

/// The views of the servers that answer in time, in the order of `addresses`.
pub fn ask_all(cluster: &Cluster, addresses: &[String], timeout: Duration) -> Vec<NodeView> {
    let (report, reports) = channel();
    for (at, address) in addresses.iter().take(ASKED_MAX).cloned().enumerate() {
        let (cluster, report) = (cluster.clone(), report.clone());
        let ask = move || cluster.connect(&address).and_then(|mut connection| NodeView::ask(&mut connection));
        // Without a thread, or after the timeout, the server counts as silent.
        let _ = std::thread::Builder::new().spawn(move || report.send((at, ask())).is_ok());
    }
    drop(report);
    let end = Instant::now() + timeout;
    let answers =
        std::iter::from_fn(|| reports.recv_timeout(end.saturating_duration_since(Instant::now())).ok());
    let mut views: Vec<_> = answers.filter_map(|(at, view)| Some((at, view.ok()??))).collect();
    views.sort_by_key(|(at, _)| *at);
    views.into_iter().map(|(_, view)| view).collect()
}

/// Refuses servers of different clusters.
pub fn check_views(views: &[NodeView]) -> anyhow::Result<()> {
    for (at, first) in views.iter().enumerate() {
        first.refuse_foreign(views.get(at + 1..).unwrap_or_default())?;
    }
    Ok(())
}

/// Refuses a leader of another cluster than one of the given servers, and servers of different clusters.
pub fn check_leader(cluster: &Cluster, leader: &str) -> anyhow::Result<()> {
    let mut addresses = vec![leader.to_owned()];
    addresses.extend(cluster.servers().iter().filter(|server| *server != leader).cloned());
    if addresses.len() == 1 { Ok(()) } else { check_views(&ask_all(cluster, &addresses, ANSWER_TIMEOUT)) }
}
