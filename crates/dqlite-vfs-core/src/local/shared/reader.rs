//! One SQLite connection's reads from the node of another process. It borrows a link for each transaction.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dqlite_os::access::replica::{
    Bucket, Field, Newness, PinnedVersion, ReplicaAnswer, ReplicaCall, VersionId,
};
use dqlite_wire::Witness;

use super::link::{Link, WRITER_TIMEOUT};
use super::links::LinkSet;
use super::replica::SharedReplica;
use crate::local::replica::{Replica, ReplicaReader};
use crate::pages::version::ReplicaVersion;

pub struct SharedReader {
    node: Arc<SharedReplica>,
    database: String,
    bucket: Bucket,
    link: RefCell<Option<LinkSet>>,
}

impl SharedReader {
    pub fn new(node: &Arc<SharedReplica>, database: &str) -> Self {
        let node = Arc::clone(node);
        let bucket = Bucket::of(database.as_bytes());
        Self { node, database: database.to_owned(), bucket, link: RefCell::default() }
    }

    /// Runs `work` on the transaction's link. The link publishes its transaction before we check the node's
    /// state, so a stopping node either waits for the transaction or refuses it.
    fn with_link<T>(&self, work: impl FnOnce(&mut Link) -> Option<T>) -> Option<T> {
        let mut link = self.link.borrow_mut();
        if link.is_none() && self.node.is_readable() {
            link.insert(self.node.take_link(Some(&self.database))?).begin(&self.node, &self.database);
        }
        let links = link.as_mut()?;
        if self.node.is_readable() { work(links.current()) } else { None }
    }

    fn pin_as(
        &self,
        newness: Newness,
        suffices: impl FnOnce(&PinnedVersion) -> bool,
    ) -> Option<ReplicaVersion> {
        let PinnedVersion { key, entry, includes, digest, n_pages, page_size, .. } =
            self.with_link(|link| link.pin(&self.node, newness, suffices))?;
        // The node may have applied entries for other databases since the version was pinned.
        let applied = self.node.applied();
        let is_newest = includes >= self.node.state().newest_entry(self.bucket);
        let entries = (entry, entry.max(if is_newest { applied } else { includes }));
        Some(ReplicaVersion {
            id: key.id,
            entries,
            digest,
            n_pages,
            page_size,
            schema_epoch: key.schema_epoch,
        })
    }
}

impl ReplicaReader for SharedReader {
    fn pin(&mut self) -> Option<ReplicaVersion> {
        self.pin_as(Newness::Local, |kept| kept.includes >= self.node.state().newest_entry(self.bucket))
    }

    fn pin_at_once(&mut self) -> Option<ReplicaVersion> {
        let link = self.link.get_mut();
        if link.is_none() {
            let idle = self.node.take_idle_link(Some(&self.database))?;
            link.insert(idle.with_timeout(WRITER_TIMEOUT)).begin(&self.node, &self.database);
        }
        self.pin()
    }

    fn pin_leased(&mut self) -> Option<ReplicaVersion> {
        let state = self.node.state();
        let Some(now) = self.node.now().filter(|now| *now < state.get(Field::ReportReadsAt)) else {
            return self.pin_as(Newness::Leased, |_| false);
        };
        let needed = state.leased_entry(self.bucket, now)?;
        // The kept version may come from a stale read, so it may be ahead of the published lease index, or
        // have been pinned after the lease ended.
        self.pin_as(Newness::Leased, |kept| {
            kept.includes >= needed
                && kept.entry <= state.get(Field::LeaseIndex)
                && self.node.now().and_then(|now| state.leased_entry(self.bucket, now)).is_some()
        })
    }

    fn watch(&mut self) -> bool {
        let watch = |link: &mut Link| {
            // The node may lack the database.
            link.kept(&self.node).or_else(|| link.pin(&self.node, Newness::Local, |_| false))?;
            link.watch();
            Some(())
        };
        self.with_link(watch).is_some()
    }

    /// A killed node leaves its term in the shared state, and a successor may have voted since. So the socket must be open.
    fn witness(&mut self) -> Option<Witness> {
        let (node, term) = self.node.state().witness()?;
        self.with_link(|link| link.channel().is_idle().then_some(Witness { node, term }))
    }

    /// Ignores the limit, since the node applies its own.
    fn pin_matching(
        &mut self,
        entries: RangeInclusive<u64>,
        digest: u64,
        _limit: Duration,
    ) -> Option<ReplicaVersion> {
        let (first, last) = entries.into_inner();
        let suffices =
            |kept: &PinnedVersion| kept.digest == digest && kept.includes >= first && kept.entry <= last;
        let found = self.pin_as(Newness::Matching { entries: (first, last), digest }, suffices)?;
        Some(ReplicaVersion { entries: (found.entries.0, last), ..found })
    }

    fn release(&mut self) {
        if let Some(mut link) = self.link.take() {
            link.current().end();
            self.node.put_back(link);
        }
    }

    fn read(&self, page: u32, out: &mut [u8]) -> Result<(), String> {
        self.link.borrow_mut().as_mut().ok_or("no transaction is open")?.current().read(&self.node, page, out)
    }

    fn read_unchanged(&self, id: VersionId, page: u32, out: &mut [u8]) -> bool {
        let read = |link: &mut Link| {
            if link.kept(&self.node)?.key.id == id {
                return link.read(&self.node, page, out).ok();
            }
            let ReplicaAnswer::Bytes(image) =
                self.node.call(link.channel(), &ReplicaCall::ReadUnchanged { id, page })
            else {
                return None;
            };
            (image.len() == out.len()).then(|| out.copy_from_slice(&image))
        };
        self.link.borrow_mut().as_mut().map(LinkSet::current).and_then(read).is_some()
    }
}
