//! Settings of a node.
#![expect(unsafe_code, reason = "exported symbols, and handles that C hands in")]

use std::ffi::{c_int, c_uint, c_ulonglong};
use std::num::NonZero;
use std::time::Duration;

use super::handle::{dqlite_node, with_node};
use crate::admin::AdminError;
use crate::runtime::NodeOptions;

/// Runs `change` on the settings that are fixed once the node runs.
///
/// # Safety
/// As [`with_node`].
unsafe fn configure(
    n: *mut dqlite_node,
    change: impl FnOnce(&mut NodeOptions) -> Result<(), AdminError>,
) -> c_int {
    // SAFETY: the caller's contract is the same.
    unsafe { with_node(n, |node, _| node.configure(change)) }
}

/// Runs `change` on the settings that may change at any time.
///
/// # Safety
/// As [`with_node`].
unsafe fn adjust(n: *mut dqlite_node, change: impl FnOnce(&mut NodeOptions)) -> c_int {
    let body = |node: &mut crate::admin::Node, _: &dqlite_node| {
        node.adjust(change);
        Ok(())
    };
    // SAFETY: the caller's contract is the same.
    unsafe { with_node(n, body) }
}

/// Tell the node how long a message to another node takes, in nanoseconds. See dqlite_node_set_network_latency_ms().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_network_latency(
    n: *mut dqlite_node,
    nanoseconds: c_ulonglong,
) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { configure(n, |config| config.set_network_latency_ns(nanoseconds)) }
}

/// Tell the node how long a message to another node takes, in milliseconds, from 1 to 3600000.
///
/// The heartbeat interval is then 1.5 times this latency, and the election timeout 15 times. By default these are 500
/// and 3000 milliseconds. Not while the node runs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_network_latency_ms(
    t: *mut dqlite_node,
    milliseconds: c_uint,
) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { configure(t, |config| config.set_network_latency_ms(milliseconds)) }
}

/// Set the failure domain: a number shared by nodes that are likely to fail together. The default is 0.
///
/// Clients can ask for it, and roles are spread over failure domains. It may change while the node runs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_failure_domain(n: *mut dqlite_node, code: c_ulonglong) -> c_int {
    let body = |node: &mut crate::admin::Node, _: &dqlite_node| {
        node.set_failure_domain(code);
        Ok(())
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { with_node(n, body) }
}

/// Set when snapshots are taken: after snapshot_threshold log entries, of which snapshot_trailing stay.
///
/// A snapshot of more than 16 MiB also waits until the log has grown by 50 to 100% of its size, unless the
/// environment has LIBDQLITE_EXACT_SNAPSHOTS=1.
///
/// snapshot_trailing must be at least 4 and at least snapshot_threshold. Not while the node runs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_snapshot_params(
    n: *mut dqlite_node,
    snapshot_threshold: c_uint,
    snapshot_trailing: c_uint,
) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { configure(n, |config| config.set_snapshot_params(snapshot_threshold, snapshot_trailing, 0)) }
}

/// As dqlite_node_set_snapshot_params(), with a choice of what stays in the log after a snapshot.
///
/// With DQLITE_SNAPSHOT_TRAILING_STATIC that is always snapshot_trailing entries. With
/// DQLITE_SNAPSHOT_TRAILING_DYNAMIC it is as many as fit in the size of the snapshot, but at least snapshot_threshold
/// and at most snapshot_trailing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_snapshot_params_v2(
    n: *mut dqlite_node,
    snapshot_threshold: c_uint,
    snapshot_trailing: c_uint,
    trailing_strategy: c_int,
) -> c_int {
    let set = |config: &mut NodeOptions| {
        config.set_snapshot_params(snapshot_threshold, snapshot_trailing, trailing_strategy)
    };
    // SAFETY: the caller passes null or a live handle.
    unsafe { configure(n, set) }
}

/// Set the size of the blocks in which the log is written: a power of two from 512 to 262144.
///
/// Returns DQLITE_ERROR for any other size. Not while the node runs.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_block_size(n: *mut dqlite_node, size: usize) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { configure(n, |config| config.set_block_size(size)) }
}

/// Let the node, whenever it leads, choose the roles of all nodes, so that dqlite_node_set_target_voters() and
/// dqlite_node_set_target_standbys() are met. Before dqlite_node_start(); off by default.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_enable_role_management(n: *mut dqlite_node) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.role_management = true) }
}

/// Set how many voters role management aims for. The default is 3. All nodes should agree.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_target_voters(n: *mut dqlite_node, voters: c_int) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.target_voters = voters) }
}

/// Set how many stand-bys role management aims for. The default is 0. All nodes should agree.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_target_standbys(n: *mut dqlite_node, standbys: c_int) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.target_standbys = standbys) }
}

/// Set how many long statements of a similar cost usually run at once; further ones wait. 0, the default, means one for each
/// processor. More run if some block or do not end. A call after the start has no effect.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_pool_thread_count(
    n: *mut dqlite_node,
    thread_count: c_uint,
) -> c_int {
    let count = NonZero::new(usize::try_from(thread_count).unwrap_or(usize::MAX));
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.long_statements = count) }
}

/// Set whether a damaged end of the log is quarantined when it is loaded, instead of failing. On by default.
///
/// Quarantined data stays in the data directory under a name that begins with "corrupt-". The node fetches it again
/// from the other voters. A sole voter has no such source, so it refuses to start on a corrupt log until it is
/// recovered. The exception is a last write that a crash has torn.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_auto_recovery(n: *mut dqlite_node, enabled: bool) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.auto_recovery = enabled) }
}

/// Set whether snapshots are compressed. On by default. Either kind can always be read.
///
/// If it is off, a node still compresses when disk space is short.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_snapshot_compression(n: *mut dqlite_node, enabled: bool) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.compression = enabled) }
}

/// Set how long a write waits for others on the same database, in milliseconds, before it fails with SQLITE_BUSY.
///
/// 0 means not at all. A write always waits for autocommit statements that have run for less than half a second.
/// By default it waits 10 seconds for a transaction, and without a limit for an autocommit statement.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_set_busy_timeout(n: *mut dqlite_node, msecs: c_uint) -> c_int {
    let timeout = Duration::from_millis(u64::from(msecs));
    // SAFETY: the caller passes null or a live handle.
    unsafe { adjust(n, |config| config.busy_timeout = Some(timeout)) }
}

/// Let databases be larger than memory: up to 256 MiB of pages stay in memory, and the rest are read from the data
/// directory.
///
/// The environment variable LIBDQLITE_MEMORY_MIB takes precedence. Once all databases together have more than 500
/// MiB, the C library cannot start on the directory, until a node was started there with LIBDQLITE_MEMORY_MIB=0.
///
/// Returns DQLITE_MISUSE after dqlite_node_start().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlite_node_enable_disk_mode(n: *mut dqlite_node) -> c_int {
    // SAFETY: the caller passes null or a live handle.
    unsafe {
        configure(n, |config| {
            config.settings.memory.enable_disk_mode();
            Ok(())
        })
    }
}
