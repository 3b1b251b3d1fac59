//! The interface through which a host exposes a node in this process. These traits mirror the library's
//! `LocalReplica` and `LocalReader`, because this crate does not link the library. `shared` implements them
//! for a node in another process.

use std::ops::RangeInclusive;
use std::time::Duration;

use dqlite_os::access::replica::VersionId;
use dqlite_wire::Witness;

use crate::pages::version::ReplicaVersion;

/// One run of a node.
pub trait Replica: Send + Sync {
    /// A reader for one connection.
    fn reader(&self, database: &str) -> Box<dyn ReplicaReader>;
    /// Whether the node runs in this process, so that reading a page needs no request.
    fn is_in_process(&self) -> bool {
        true
    }
    /// Whether the run has ended.
    fn is_closed(&self) -> bool;
    /// Whether the node can serve reads. A spare cannot, nor can a node that is damaged or is installing a
    /// snapshot.
    fn is_readable(&self) -> bool;
    /// The last log entry that is applied.
    fn applied(&self) -> u64;
    /// For how long the node may have missed commits, if that is known.
    fn age(&self) -> Option<Duration>;
    /// The address of its leader.
    fn leader(&self) -> Option<String>;
    /// Informs the node that the leader at this address has applied this entry.
    fn hint_commit(&self, leader: &str, index: u64, term: u64);
    /// Returns whether the entry is applied within `limit`.
    fn wait_for(&self, index: u64, limit: Duration) -> bool;
}

/// Pins one version of a database at a time.
pub trait ReplicaReader: Send {
    /// Pins the node's newest committed version.
    fn pin(&mut self) -> Option<ReplicaVersion>;
    /// Like [`Self::pin`], for a caller that may hold the write lock. Until the release, no call waits long
    /// for a frozen node.
    fn pin_at_once(&mut self) -> Option<ReplicaVersion> {
        self.pin()
    }
    /// Like [`Self::pin`], but requires a lease, and waits until the node has everything that the cluster has
    /// committed.
    fn pin_leased(&mut self) -> Option<ReplicaVersion>;
    /// Keeps versions from now on for [`Self::pin_matching`]. Returns whether that can succeed.
    fn watch(&mut self) -> bool;
    /// The node and its term at this moment, if it runs and follows a leader. It is good for the read that has begun, and
    /// for no later one.
    fn witness(&mut self) -> Option<Witness>;
    /// Pins the version that the leader had during these log entries, if the node gets it within `limit`.
    fn pin_matching(
        &mut self,
        entries: RangeInclusive<u64>,
        digest: u64,
        limit: Duration,
    ) -> Option<ReplicaVersion>;
    /// Must be called after every pin and watch, even a failed one.
    fn release(&mut self);
    /// Copies a page of the pinned version. Fails if the node has revoked that version.
    fn read(&self, page: u32, out: &mut [u8]) -> Result<(), String>;
    /// Copies a page of any version, while one is pinned. Returns false if a later one may have changed the page.
    fn read_unchanged(&self, id: VersionId, page: u32, out: &mut [u8]) -> bool;
}
