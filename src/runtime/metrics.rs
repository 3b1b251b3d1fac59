//! Metrics for operators: counters of this process and statistics of its nodes, exposed as text.
//!
//! Between requests, only counters are updated. On request, the event loop returns what only it knows; if it
//! does not respond, the other metrics are still exposed.

pub mod checksum;
pub mod dropped;
pub mod health;
pub mod http;
pub mod probe;
pub mod server;
pub mod space;
pub mod table;
pub mod text;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use crossbeam_channel::{Sender, bounded};

use super::os::clock;
use crate::base::counters::{DiskCounters, PageCounters, Sizes};
use crate::base::health::{Health, Problem};
use crate::base::histogram::Latency;
use crate::base::{NodeId, Role};
use crate::codec::client::verify::Check;
use crate::node::stats::{MessageCounts, NodeStats, Snapshots};
use crate::pages::PageStore;
use checksum::Checksums;
use dropped::DroppedLogs;
use health::{LeaderList, NotReady};
use probe::Probes;
use space::SpaceGauge;
use text::{Exposition, label_value};

/// Time limit for the event loop's report, and for measuring disk space.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of databases whose size is in the metrics: clients choose the names, and thousands would
/// bury the rest.
const DATABASE_SIZES_MAX: usize = 256;

/// Counters and histograms of one node that do not need the event loop.
#[derive(Debug)]
pub struct Meters {
    /// Duration of the event loop's iterations.
    pub turns: Arc<Latency>,
    /// Writes and syncs of the log.
    pub log: Arc<DiskCounters>,
    /// Writes and syncs of segments in preparation.
    pub ahead: Arc<DiskCounters>,
    pub snapshots: Arc<DiskCounters>,
    /// Writes and syncs of the page file, and of the start that opens it.
    pub pages: Arc<DiskCounters>,
    pub page_reads: Arc<PageCounters>,
    /// Entries per write of the log.
    pub batches: Arc<Sizes>,
    /// Duration of snapshots of this node's databases.
    pub snapshot_latency: Latency,
    /// Size of the newest snapshot, in bytes.
    pub snapshot_bytes: AtomicU64,
    /// Statements that still ran at the end of the stop.
    pub abandoned: AtomicU64,
    /// Checksums of the databases that were computed on request.
    pub checksums: Mutex<Checksums>,
    pub leader_list: LeaderList,
    pub not_ready: NotReady,
    pub probes: Probes,
    pub dropped: DroppedLogs,
}

impl Default for Meters {
    fn default() -> Self {
        let disk = || Arc::new(DiskCounters::new(clock::boot_ns));
        Self {
            turns: Arc::default(),
            abandoned: AtomicU64::default(),
            log: disk(),
            ahead: disk(),
            snapshots: disk(),
            pages: disk(),
            page_reads: Arc::default(),
            batches: Arc::default(),
            snapshot_latency: Latency::default(),
            snapshot_bytes: AtomicU64::new(0),
            checksums: Mutex::default(),
            leader_list: LeaderList::default(),
            not_ready: NotReady::default(),
            probes: Probes::default(),
            dropped: DroppedLogs::default(),
        }
    }
}

/// Statistics of a node, as its event loop reports them.
#[derive(Clone, Debug)]
pub struct StatsReport {
    pub lock_ages: crate::node::stats::LockAges,
    /// Statistics of the core.
    pub stats: NodeStats,
    /// The node's health, excluding disk space, which another thread measures.
    pub health: Health,
    pub next_snapshot_bytes: u64,
    pub sql_connections: u64,
    /// Snapshots that are being written or received.
    pub snapshots_running: u64,
    /// Messages sent to other servers.
    pub sent: BTreeMap<NodeId, MessageCounts>,
    /// Stores the evicted pages, if there is a memory budget.
    pub page_store: Option<Arc<PageStore>>,
}

/// A node whose statistics can be requested.
#[derive(Clone)]
pub struct StatsSource {
    pub id: NodeId,
    /// Requests a report from the event loop.
    pub request: Arc<dyn Fn(Sender<StatsReport>) + Send + Sync>,
    /// Counters that do not need the event loop.
    pub meters: Arc<Meters>,
    pub space: Arc<SpaceGauge>,
    /// Probes the disk by touching and syncing the data directory.
    pub write_probe: Arc<dyn Fn() -> io::Result<()> + Send + Sync>,
}

impl StatsSource {
    /// Requests a report from the event loop. `None`: it does not respond, or the node is stopped.
    pub fn ask(&self) -> Option<StatsReport> {
        let (reply, report) = bounded(1);
        (self.request)(reply);
        report.recv_timeout(TIMEOUT).ok()
    }

    /// Adds all metrics of the node to the page, with `id` as the value of the label `node`.
    pub fn collect(&self, id: &str, page: &mut Exposition) {
        let mut report = self.probe_and_ask();
        let capacity = self.space.read(TIMEOUT);
        let meters = &self.meters;
        let node: &[(&str, &str)] = &[("node", id)];
        page.add("dqlite_up", node, u64::from(report.is_some()));
        page.add("dqlite_release", node, u64::from(crate::codec::RELEASE));
        page.add("dqlite_dropped_log_lines_total", node, super::logging::output::dropped_lines());
        let is_ready = report.as_ref().is_some_and(|it| it.health.unready(it.stats.leads).is_none());
        page.add("dqlite_ready", node, u64::from(is_ready));
        if let Some(report) = &mut report {
            let low = capacity.and_then(|it| Problem::of_disk_space(it.free, report.next_snapshot_bytes));
            report.health.own.extend(low);
            health::add_problems(page, id, &report.health);
            add_state(page, id, &report.stats);
            add_verdict(page, id, &report.stats);
            add_work(page, id, report);
            add_peers(page, id, report);
        }
        page.add_latencies("dqlite_loop_turn_seconds", node, &meters.turns.read());
        add_disk(page, id, "log", &meters.log);
        add_disk(page, id, "preallocate", &meters.ahead);
        add_disk(page, id, "snapshot", &meters.snapshots);
        if let Some(store) = report.as_ref().and_then(|report| report.page_store.as_deref()) {
            add_pages(page, id, store, &meters.page_reads);
            add_disk(page, id, "pages", &meters.pages);
        }
        if let Some(capacity) = capacity {
            page.add("dqlite_disk_size_bytes", node, capacity.size);
            page.add("dqlite_disk_free_bytes", node, capacity.free);
        }
        page.add_sizes("dqlite_append_entries", node, &meters.batches);
        page.add_latencies("dqlite_snapshot_seconds", node, &meters.snapshot_latency.read());
        page.add("dqlite_snapshot_bytes", node, meters.snapshot_bytes.load(Ordering::Relaxed));
    }
}

fn add_verdict(page: &mut Exposition, id: &str, stats: &NodeStats) {
    let Some(verdict) = &stats.verdict else { return };
    page.add("dqlite_verify_timestamp_seconds", &[("node", id)], verdict.time());
    for check in Check::ALL {
        let count = verdict.findings(check).count() as u64;
        page.add("dqlite_verify_findings", &[("node", id), ("check", check.name())], count);
    }
}

fn add_state(page: &mut Exposition, id: &str, stats: &NodeStats) {
    let node: &[(&str, &str)] = &[("node", id)];
    let role = stats.role.map_or("none", Role::name);
    page.add("dqlite_role", &[("node", id), ("role", role)], 1);
    if let Some(leader) = stats.leader {
        page.add("dqlite_leader_info", &[("node", id), ("leader", &leader.to_string())], 1);
    }
    for (name, value) in [
        ("dqlite_available", u64::from(stats.unavailable.is_none())),
        ("dqlite_leader", u64::from(stats.leads)),
        ("dqlite_leader_id", stats.leader.map_or(0, |id| id.0)),
        ("dqlite_term", stats.term.0),
        ("dqlite_commit_index", stats.commit.0),
        ("dqlite_applied_index", stats.applied.0),
        ("dqlite_first_index", stats.first.0),
        ("dqlite_last_index", stats.last.0),
        ("dqlite_snapshot_index", stats.snapshot.0),
        ("dqlite_log_bytes", stats.log_bytes),
        ("dqlite_log_cached_bytes", stats.log_cached_bytes),
        ("dqlite_elections_won_total", stats.elections_won),
        ("dqlite_leader_changes_total", stats.leaders),
        ("dqlite_applied_entries_total", stats.entries),
        ("dqlite_applied_bytes_total", stats.entry_bytes),
    ] {
        page.add(name, node, value);
    }
    let expiry = stats.dates.expiry;
    let archive = stats.dates.archive;
    if archive.due > 0 {
        page.add("dqlite_archive_commit_timestamp_seconds", node, archive.commit);
        page.add("dqlite_archive_complete_timestamp_seconds", node, archive.complete);
        page.add("dqlite_archive_due_timestamp_seconds", node, archive.due);
    }
    if expiry.renew_by > 0 {
        page.add("dqlite_certificate_renewal_timestamp_seconds", node, expiry.renew_by);
    }
    for (which, at) in [("node", expiry.certificate), ("ca", expiry.ca)] {
        if at > 0 {
            page.add(
                "dqlite_certificate_expiry_timestamp_seconds",
                &[("node", id), ("certificate", which)],
                at,
            );
        }
    }
    for (database, version) in stats.databases.iter().take(DATABASE_SIZES_MAX) {
        let name = label_value(database.name());
        let labels: &[(&str, &str)] = &[("node", id), ("database", &name)];
        page.add("dqlite_database_bytes", labels, version.bytes());
    }
}

fn add_work(page: &mut Exposition, id: &str, report: &StatsReport) {
    let node: &[(&str, &str)] = &[("node", id)];
    let stats = &report.stats;
    for (name, value) in [
        ("dqlite_clients", stats.clients),
        ("dqlite_sql_connections", report.sql_connections),
        ("dqlite_prepared_statements", stats.prepared),
        ("dqlite_statements_total", stats.statements),
        ("dqlite_writers_waiting", stats.writers_waiting),
        ("dqlite_write_lock_wait_oldest_seconds", report.lock_ages.waited.as_secs()),
        ("dqlite_write_lock_held_oldest_seconds", report.lock_ages.held.as_secs()),
        ("dqlite_uncommitted_transactions", stats.uncommitted),
        ("dqlite_commits_total", stats.commits),
        ("dqlite_idle_transactions_aborted_total", stats.rolled_back),
        ("dqlite_read_lease_holders", stats.lease_holders),
        ("dqlite_local_reads_total", stats.reads_at_once),
        ("dqlite_quorum_reads_total", stats.reads_by_quorum),
        ("dqlite_lock_reservations_total", stats.reservations),
        ("dqlite_lock_reservations_unused_total", stats.reservations_unused),
        ("dqlite_transactions_refreshed_total", stats.refreshed),
        ("dqlite_readers_interrupted_total", stats.readers_stopped),
        ("dqlite_snapshots_running", report.snapshots_running),
    ] {
        page.add(name, node, value);
    }
    page.add_latencies("dqlite_writer_wait_seconds", node, &stats.writers_waited);
    page.add_latencies("dqlite_commit_seconds", node, &stats.commit_latency);
    for (code, count) in &stats.failures {
        page.add("dqlite_failures_total", &[("node", id), ("code", &code.to_string())], *count);
    }
    let Snapshots { taken, failed, received, sent } = stats.snapshots;
    for (what, count) in [("taken", taken), ("failed", failed), ("received", received), ("sent", sent)] {
        page.add("dqlite_snapshots_total", &[("node", id), ("outcome", what)], count);
    }
}

/// Adds the same counters under each of these values of the label `use`.
fn add_disk(page: &mut Exposition, id: &str, what: &str, disk: &DiskCounters) {
    let labels: &[(&str, &str)] = &[("node", id), ("use", what)];
    page.add_latencies("dqlite_sync_seconds", labels, &disk.syncs.read());
    page.add("dqlite_written_bytes_total", labels, disk.bytes.get());
}

fn add_pages(page: &mut Exposition, id: &str, store: &PageStore, reads: &PageCounters) {
    let node: &[(&str, &str)] = &[("node", id)];
    let stats = store.stats();
    for (name, value) in [
        ("dqlite_page_cache_bytes", stats.cached),
        ("dqlite_pages_held_bytes", stats.held),
        ("dqlite_page_errors_total", reads.errors.get()),
        ("dqlite_page_file_bytes", stats.file),
        ("dqlite_page_file_free_bytes", stats.free),
    ] {
        page.add(name, node, value);
    }
    for (from, count) in
        [("cache", stats.cache_hits), ("system", reads.from_system.get()), ("disk", reads.from_disk.get())]
    {
        page.add("dqlite_page_reads_total", &[("node", id), ("from", from)], count);
    }
    page.add_latencies("dqlite_page_read_seconds", node, &reads.waits.read());
}

fn add_peers(page: &mut Exposition, id: &str, report: &StatsReport) {
    page.add("dqlite_peer_connections", &[("node", id)], report.stats.inbound);
    for follower in &report.stats.followers {
        let name = follower.id.to_string();
        let labels: &[(&str, &str)] = &[("node", id), ("peer", &name)];
        page.add("dqlite_peer_match_index", labels, follower.stored.0);
        page.add("dqlite_peer_reachable", labels, u64::from(follower.is_in_contact));
        page.add("dqlite_peer_read_lease_withheld", labels, u64::from(follower.is_lease_withheld));
    }
    for peer in report.stats.servers.iter().filter(|peer| **peer != report.stats.id) {
        let name = peer.to_string();
        for (direction, all) in [("in", &report.stats.received), ("out", &report.sent)] {
            let MessageCounts { messages, bytes } = all.get(peer).copied().unwrap_or_default();
            let labels: &[(&str, &str)] = &[("node", id), ("peer", &name), ("direction", direction)];
            page.add("dqlite_peer_messages_total", labels, messages);
            page.add("dqlite_peer_bytes_total", labels, bytes);
        }
    }
}

/// The main statistics on one line, for the log.
impl fmt::Display for StatsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stats = &self.stats;
        write!(
            f,
            "term {}, {}, commit index {}, {} entries and {} bytes of log, {} clients, {} writers waiting (99% waited \
             {:?}), {} commits (99% within {:?}), {} refusals, {} snapshots",
            stats.term,
            if stats.leads { "leader" } else { "follower" },
            stats.commit,
            (stats.last.0 + 1).saturating_sub(stats.first.0),
            stats.log_bytes,
            stats.clients,
            stats.writers_waiting,
            stats.writers_waited.per_mille(990),
            stats.commits,
            stats.commit_latency.per_mille(990),
            stats.failures.values().sum::<u64>(),
            stats.snapshots.taken,
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::text::Exposition;
    use super::{Meters, SpaceGauge, StatsSource, table};
    use crate::base::NodeId;

    #[test]
    fn a_node_whose_loop_does_not_answer_tells_what_is_counted_beside_it() {
        let meters = Arc::<Meters>::default();
        meters.log.bytes.add(4096);
        let mut page = Exposition::default();
        StatsSource {
            id: NodeId(7),
            request: Arc::new(drop),
            meters,
            space: SpaceGauge::new(|| None),
            write_probe: Arc::new(|| Ok(())),
        }
        .collect("7", &mut page);
        let text = page.render(table::METRICS);
        assert!(text.contains("dqlite_up{node=\"7\"} 0\n"), "{text}");
        assert!(text.contains("dqlite_written_bytes_total{node=\"7\",use=\"log\"} 4096\n"), "{text}");
        assert!(!text.contains("dqlite_term") && !text.contains("dqlite_disk"), "{text}");
    }
}
