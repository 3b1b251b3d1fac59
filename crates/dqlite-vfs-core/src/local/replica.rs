//! Replica: what a host offers of a node in this process. This crate does not link the library, whose `LocalReplica`
//! and `LocalReader` these traits stand for. `shared` implements them for the node of another process.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::pages::version::ReplicaVersion;

/// One run of a node.
pub trait Replica: Send + Sync {
    /// A reader for one connection.
    fn reader(&self, database: &str) -> Box<dyn ReplicaReader>;
    /// Whether it runs in this process, so that a page costs no call.
    fn is_in_process(&self) -> bool {
        true
    }
    /// Whether the run has ended.
    fn is_closed(&self) -> bool;
    /// False also for a spare, and for a node that is damaged or installs a snapshot.
    fn is_readable(&self) -> bool;
    /// The last log entry that is applied.
    fn applied(&self) -> u64;
    /// For how long the node may have missed commits, if that is known.
    fn age(&self) -> Option<Duration>;
    /// The address of its leader.
    fn leader(&self) -> Option<String>;
    /// The leader at this address has applied this entry.
    fn hint_commit(&self, leader: &str, index: u64, term: u64);
    /// Returns whether the entry is applied within `limit`.
    fn wait_for(&self, index: u64, limit: Duration) -> bool;
}

/// Pins one version of a database at a time.
pub trait ReplicaReader: Send {
    /// Pins the node's newest committed version.
    fn pin(&mut self) -> Option<ReplicaVersion>;
    /// The same for a caller that may hold the write lock. Until the release, nothing waits long for a frozen node.
    fn pin_at_once(&mut self) -> Option<ReplicaVersion> {
        self.pin()
    }
    /// The same, if the node has a lease, and once it includes all that the cluster has committed.
    fn pin_leased(&mut self) -> Option<ReplicaVersion>;
    /// Keeps versions from now on for [`Self::pin_matching`]. Returns whether that can succeed.
    fn watch(&mut self) -> bool;
    /// Pins the version that the leader had during these log entries, if the node gets it within `limit`.
    fn pin_matching(
        &mut self,
        entries: RangeInclusive<u64>,
        digest: u64,
        limit: Duration,
    ) -> Option<ReplicaVersion>;
    /// Follows each pin and watch, also one that has failed.
    fn release(&mut self);
    /// Copies a page of the pinned version, unless the node has taken that back.
    fn read(&self, page: u32, out: &mut [u8]) -> Result<(), String>;
    /// Copies a page of any version, while one is pinned. Returns false if a later one may have changed the page.
    fn read_unchanged(&self, id: (u64, u64), page: u32, out: &mut [u8]) -> bool;
}
