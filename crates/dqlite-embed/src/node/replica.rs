//! Adapts the library's local reads to the traits of the VFS. Neither crate depends on the other.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dqlite::admin::{LocalReader, LocalReplica, LocalVersion};
use dqlite_os::access::replica::VersionId;
use dqlite_vfs_core::{LocalNode, Replica, ReplicaReader, ReplicaVersion};
use dqlite_wire::Witness;

pub fn own_node(replica: Arc<LocalReplica>) -> Option<Arc<LocalNode>> {
    LocalNode::new(Adapter(replica))
}

struct Adapter<T>(T);

impl Replica for Adapter<Arc<LocalReplica>> {
    fn reader(&self, database: &str) -> Box<dyn ReplicaReader> {
        Box::new(Adapter(LocalReader::new(&self.0, database.as_bytes())))
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    fn is_readable(&self) -> bool {
        self.0.is_readable()
    }

    fn applied(&self) -> u64 {
        self.0.applied()
    }

    fn age(&self) -> Option<Duration> {
        self.0.age()
    }

    fn leader(&self) -> Option<String> {
        self.0.leader()
    }

    fn hint_commit(&self, leader: &str, index: u64, term: u64) {
        self.0.hint_commit(leader, index, term);
    }

    fn wait_for(&self, index: u64, limit: Duration) -> bool {
        self.0.wait_for(index, limit)
    }
}

impl ReplicaReader for Adapter<LocalReader> {
    fn pin(&mut self) -> Option<ReplicaVersion> {
        self.0.pin().map(convert)
    }

    fn pin_leased(&mut self) -> Option<ReplicaVersion> {
        self.0.pin_leased().map(convert)
    }

    fn watch(&mut self) -> bool {
        self.0.watch()
    }

    fn witness(&mut self) -> Option<Witness> {
        self.0.witness()
    }

    fn pin_matching(
        &mut self,
        entries: RangeInclusive<u64>,
        digest: u64,
        limit: Duration,
    ) -> Option<ReplicaVersion> {
        self.0.pin_matching(entries, digest, limit).map(convert)
    }

    fn release(&mut self) {
        self.0.release();
    }

    fn read(&self, page: u32, out: &mut [u8]) -> Result<(), String> {
        self.0.read(page, out)
    }

    fn read_unchanged(&self, id: VersionId, page: u32, out: &mut [u8]) -> bool {
        self.0.read_unchanged(id, page, out)
    }
}

fn convert(version: LocalVersion) -> ReplicaVersion {
    let LocalVersion { id, entry, applied, digest, n_pages, page_size, schema_epoch } = version;
    ReplicaVersion { id, entries: (entry, applied), digest, n_pages, page_size, schema_epoch }
}
