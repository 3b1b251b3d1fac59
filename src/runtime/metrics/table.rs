//! Table of all metrics, in the order of the page. `docs/metrics.tsv` has the same table.

use super::text::MetricKind::{Counter, Gauge, Histogram};
use super::text::{Metric, MetricKind};

const fn metric(name: &'static str, kind: MetricKind, help: &'static str) -> Metric {
    Metric { name, kind, help }
}

/// Metrics of `/metrics`.
pub const METRICS: &[Metric] = &[
    metric("dqlite_up", Gauge, "1 if the node's event loop responded within a second."),
    metric(
        "dqlite_available",
        Gauge,
        "1 unless a fatal error made the node unavailable; the log says which.",
    ),
    metric("dqlite_release", Gauge, "The number of the library's release."),
    metric(
        "dqlite_dropped_log_lines_total",
        Counter,
        "Log lines that the process dropped because stderr was not read.",
    ),
    metric("dqlite_ready", Gauge, "1 if the node is ready, as /readyz reports it."),
    metric("dqlite_problem", Gauge, "1 if the node finds this problem in itself."),
    metric("dqlite_role", Gauge, "1 for the role that the configuration gives the node."),
    metric("dqlite_leader", Gauge, "1 if the node is the leader."),
    metric("dqlite_leader_id", Gauge, "The ID of the leader, 0 while none is known."),
    metric("dqlite_leader_info", Gauge, "1 while a leader is known; the label has its exact ID."),
    metric("dqlite_term", Gauge, "The current Raft term."),
    metric("dqlite_commit_index", Gauge, "Index of the last entry known to be committed."),
    metric("dqlite_applied_index", Gauge, "Index of the last entry applied to the databases."),
    metric("dqlite_first_index", Gauge, "Index of the first entry in the log."),
    metric("dqlite_last_index", Gauge, "Index of the last entry in the log."),
    metric("dqlite_snapshot_index", Gauge, "Index of the last entry in the newest snapshot."),
    metric("dqlite_log_bytes", Gauge, "Bytes of the entries in the log."),
    metric("dqlite_log_cached_bytes", Gauge, "Bytes of log entries cached in memory."),
    metric("dqlite_elections_won_total", Counter, "Elections that the node won."),
    metric("dqlite_leader_changes_total", Counter, "Leaders seen, the node itself included."),
    metric("dqlite_applied_entries_total", Counter, "Total log entries applied."),
    metric("dqlite_applied_bytes_total", Counter, "Total bytes of applied log entries."),
    metric("dqlite_database_bytes", Gauge, "Bytes of the database."),
    metric("dqlite_verify_timestamp_seconds", Gauge, "When the node was last verified."),
    metric("dqlite_verify_findings", Gauge, "Findings of the last run of each check."),
    metric(
        "dqlite_certificate_expiry_timestamp_seconds",
        Gauge,
        "When the TLS certificate or its CA expires.",
    ),
    metric(
        "dqlite_certificate_renewal_timestamp_seconds",
        Gauge,
        "When renewal of the TLS certificate or its CA is due.",
    ),
    metric(
        "dqlite_archive_commit_timestamp_seconds",
        Gauge,
        "When the newest commit in the archive was made.",
    ),
    metric(
        "dqlite_archive_complete_timestamp_seconds",
        Gauge,
        "The archive has every commit up to this time.",
    ),
    metric("dqlite_archive_due_timestamp_seconds", Gauge, "The archive is stuck once this time has passed."),
    metric("dqlite_clients", Gauge, "Clients that are connected."),
    metric("dqlite_sql_connections", Gauge, "Open SQLite connections."),
    metric("dqlite_prepared_statements", Gauge, "Prepared statements held by clients."),
    metric("dqlite_statements_total", Counter, "Statements requested by clients."),
    metric("dqlite_writers_waiting", Gauge, "Clients waiting for the write lock."),
    metric(
        "dqlite_writer_wait_seconds",
        Histogram,
        "Time that writers waited until they got the write lock.",
    ),
    metric(
        "dqlite_write_lock_wait_oldest_seconds",
        Gauge,
        "Longest time for which writers are currently blocked.",
    ),
    metric(
        "dqlite_write_lock_held_oldest_seconds",
        Gauge,
        "Longest time for which a write lock is currently held.",
    ),
    metric("dqlite_uncommitted_transactions", Gauge, "Finished transactions waiting to be committed."),
    metric("dqlite_commits_total", Counter, "Transactions committed while the node was leader."),
    metric("dqlite_commit_seconds", Histogram, "Time from proposal to commit of an entry, on the leader."),
    metric("dqlite_failures_total", Counter, "Refused requests, by code."),
    metric(
        "dqlite_idle_transactions_aborted_total",
        Counter,
        "Transactions rolled back for idling while others waited.",
    ),
    metric(
        "dqlite_local_reads_total",
        Counter,
        "Reads confirmed without a round trip: by the lease, a witness, or a sole voter.",
    ),
    metric("dqlite_read_lease_holders", Gauge, "Members with a read lease, for which commits wait."),
    metric("dqlite_quorum_reads_total", Counter, "Reads that waited for a round trip to a majority."),
    metric(
        "dqlite_lock_reservations_total",
        Counter,
        "Transactions for which the write lock was reserved before their first read.",
    ),
    metric("dqlite_lock_reservations_unused_total", Counter, "Reservations that ended without a write."),
    metric(
        "dqlite_transactions_refreshed_total",
        Counter,
        "Overtaken transactions that went on because their reads still held.",
    ),
    metric("dqlite_readers_interrupted_total", Counter, "Readers interrupted for holding too much memory."),
    metric("dqlite_loop_turn_seconds", Histogram, "Duration of event loop iterations."),
    metric("dqlite_sync_seconds", Histogram, "Duration of file and directory syncs."),
    metric("dqlite_written_bytes_total", Counter, "Bytes written to the data directory."),
    metric("dqlite_disk_size_bytes", Gauge, "Size of the data directory's file system."),
    metric("dqlite_disk_free_bytes", Gauge, "Free space of the data directory's file system."),
    metric("dqlite_append_entries", Histogram, "Entries that share one sync of the log."),
    metric(
        "dqlite_snapshots_total",
        Counter,
        "Snapshots taken, failed, received from a leader, and sent to peers.",
    ),
    metric("dqlite_snapshots_running", Gauge, "Snapshots that are being taken or received."),
    metric("dqlite_snapshot_seconds", Histogram, "Time to take a snapshot."),
    metric("dqlite_snapshot_bytes", Gauge, "Bytes of the newest snapshot taken."),
    metric("dqlite_page_cache_bytes", Gauge, "Bytes in the page cache, with a memory budget."),
    metric("dqlite_pages_held_bytes", Gauge, "Bytes of committed pages in memory outside the page cache."),
    metric(
        "dqlite_page_reads_total",
        Counter,
        "Evicted pages read from the cache, the system's memory, the disk.",
    ),
    metric("dqlite_page_read_seconds", Histogram, "Duration of page reads from disk."),
    metric(
        "dqlite_page_errors_total",
        Counter,
        "Reads of the page file that failed, or found a damaged page.",
    ),
    metric("dqlite_page_file_bytes", Gauge, "Disk space used by the page file."),
    metric("dqlite_page_file_free_bytes", Gauge, "Reusable bytes in the page file."),
    metric("dqlite_peer_connections", Gauge, "Connections that other servers opened."),
    metric("dqlite_peer_match_index", Gauge, "Last entry that a follower has confirmed to this leader."),
    metric("dqlite_peer_reachable", Gauge, "1 if a follower answers this leader."),
    metric(
        "dqlite_peer_read_lease_withheld",
        Gauge,
        "1 if a follower gets no read lease, since commits would wait.",
    ),
    metric("dqlite_peer_problem", Gauge, "1 for each problem that this leader finds in a member."),
    metric("dqlite_peer_messages_total", Counter, "Messages from and to each other server."),
    metric(
        "dqlite_peer_bytes_total",
        Counter,
        "Bytes from and to each other server, without snapshots sent.",
    ),
];

/// Metrics of `/checksums`.
pub const CHECKSUMS: &[Metric] = &[
    metric("dqlite_database_checksum", Gauge, "CRC-32 of the database at dqlite_database_checksum_index."),
    metric("dqlite_database_checksum_index", Gauge, "The applied entry at which the checksum was taken."),
];
