//! One connection's reads of one database. While the database is unchanged, a transaction writes to no shared
//! memory.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dqlite_os::access::replica::{Bucket, PinState, PinnedVersion, VersionId, VersionKey};

use super::slot::{OpenDatabase, Slot};
use super::{APPLY_WAIT, LocalReplica, has_tables};
use crate::base::{Index, PageNo, VersionSeq, lock};
use crate::codec::client::pages::Witness;
use crate::pages::{CommittedVersion, Database, ReplacedVersions, Version, View};

/// A committed version, in the terms of the pages request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalVersion {
    pub id: VersionId,
    /// The database had this content from log entry `entry` to `applied`.
    pub entry: u64,
    pub applied: u64,
    pub digest: u64,
    pub n_pages: u32,
    pub page_size: u32,
    /// Grows whenever a schema cookie may have been reused for another schema.
    pub schema_epoch: u64,
}

/// Pins one version at a time. Where a method returns `None` or false, the caller has to ask the leader.
pub struct LocalReader {
    replica: Arc<LocalReplica>,
    name: Vec<u8>,
    bucket: Bucket,
    slot: Arc<Slot>,
    process: Option<Arc<PinState>>,
    /// The epoch in which the slot was filled.
    epoch: u64,
    /// Describes the version in the slot.
    kept: Option<LocalVersion>,
    /// The kept version has all changes up to this log entry.
    includes: u64,
    watch: Option<Arc<ReplacedVersions>>,
}

impl LocalReader {
    pub fn new(replica: &Arc<LocalReplica>, name: &[u8]) -> Self {
        let slot = replica.slots.add();
        Self {
            replica: Arc::clone(replica),
            name: name.to_vec(),
            bucket: Bucket::of(name),
            slot,
            process: None,
            epoch: 0,
            kept: None,
            includes: 0,
            watch: None,
        }
    }

    /// Pins the newest committed version here, however old it is.
    pub fn pin(&mut self) -> Option<LocalVersion> {
        let epoch = self.replica.readable_epoch()?;
        let applied = self.replica.applied();
        let found = self.pin_again().or_else(|| {
            let database = self.open()?;
            self.keep(&database, &database.pin_committed())
        })?;
        self.includes = applied;
        (epoch == self.epoch).then_some(LocalVersion { applied: applied.max(found.entry), ..found })
    }

    /// Pins the newest committed version of the cluster, if this node has a lease before and after.
    pub fn pin_leased(&mut self) -> Option<LocalVersion> {
        let now = self.replica.clock.now().0;
        self.replica.report_read(now);
        let needed = self.replica.state.leased_entry(self.bucket, now)?;
        if !self.replica.wait_for(needed, APPLY_WAIT) {
            return None;
        }
        let found = self.pin()?;
        // Until the version's entry is published, other processes may still read the version before it.
        if !self.replica.wait_for(found.entry, APPLY_WAIT) {
            return None;
        }
        let still_has_lease =
            self.replica.state.leased_entry(self.bucket, self.replica.clock.now().0).is_some();
        still_has_lease.then_some(found)
    }

    /// The node and its term at this moment, if it follows a leader.
    pub fn witness(&self) -> Option<Witness> {
        self.replica.state.witness().map(|(node, term)| Witness { node, term })
    }

    /// Call this before asking the leader for its version. Returns whether [`Self::pin_matching`] can succeed.
    pub fn watch(&mut self) -> bool {
        self.watch = self.open().map(|database| database.watch());
        self.watch.is_some()
    }

    /// Pins the version that the leader had during these log entries, and waits up to `limit` for it. A later
    /// one is not acceptable: the leader may not have applied it yet, and its digest would prove nothing.
    pub fn pin_matching(
        &mut self,
        entries: RangeInclusive<u64>,
        digest: u64,
        limit: Duration,
    ) -> Option<LocalVersion> {
        let replaced = self.watch.take()?;
        if self.replica.skips_wait {
            return self.pin();
        }
        if !self.replica.wait_for(*entries.start(), limit) {
            return None;
        }
        let database = self.database()?;
        let found = self.keep(&database, &database.pin_up_to(Index(*entries.end()), &replaced)?)?;
        self.includes = self.replica.applied().min(*entries.end());
        (found.digest == digest).then_some(LocalVersion { applied: *entries.end(), ..found })
    }

    /// Ends the transaction, or the attempt to begin one.
    pub fn release(&mut self) {
        self.watch = None;
        if let Some(open) = &*lock(&self.slot) {
            open.pin().set_seq(None);
        }
    }

    /// Copies a page of the pinned version.
    ///
    /// # Errors
    /// The node has taken the version back, or cannot read the page.
    pub fn read(&self, page: u32, out: &mut [u8]) -> Result<(), String> {
        let kept = lock(&self.slot).as_ref().ok_or("the node has stopped, or is damaged")?.pin().kept();
        copy_page(&*kept.ok_or("interrupted: the version that was read is no longer kept")?, page, out)
    }

    /// Copies a page of this node's version `id`, committed or not, if no later version has changed that page.
    pub fn read_unchanged(&self, id: VersionId, page: u32, out: &mut [u8]) -> bool {
        let Some(database) = self.database().filter(|it| it.instance() == id.instance) else { return false };
        let head = database.pin(View::Head);
        database
            .changed_between(VersionSeq(id.number), head.seq())
            .is_some_and(|changed| !changed.contains(&PageNo(page)))
            && copy_page(&head, page, out).is_ok()
    }

    fn is_in_epoch(&self) -> bool {
        self.replica.readable_epoch() == Some(self.epoch)
    }

    fn database(&self) -> Option<Arc<Database>> {
        let slot = lock(&self.slot);
        let open = slot.as_ref()?;
        if self.is_in_epoch() { Some(Arc::clone(&open.database)) } else { None }
    }

    fn open(&mut self) -> Option<Arc<Database>> {
        self.database().or_else(|| {
            *lock(&self.slot) = None;
            self.epoch = self.replica.readable_epoch()?;
            let database = self.replica.find(&self.name, self.epoch)?;
            // Checked under the mutex, so that a stop either finds the database or prevents this.
            let mut slot = lock(&self.slot);
            if !self.is_in_epoch() {
                return None;
            }
            *slot = Some(OpenDatabase::new(Arc::clone(&database), self.process.clone()));
            Some(database)
        })
    }

    /// Pins the version of the last transaction, if that is still the committed one.
    fn pin_again(&self) -> Option<LocalVersion> {
        let slot = lock(&self.slot);
        let open = slot.as_ref()?;
        if !self.is_in_epoch() {
            return None;
        }
        open.pin().set(&open.pin().kept().filter(|kept| kept.seq() == open.database.committed_seq())?);
        self.kept
    }

    fn keep(&mut self, database: &Database, found: &CommittedVersion) -> Option<LocalVersion> {
        // A copy of the root, so that readers do not contend for one reference count.
        let version = Arc::new(Version::clone(&found.version));
        self.kept = Some(LocalVersion {
            id: VersionId { instance: database.instance(), number: version.seq().0 },
            entry: found.entry.0,
            applied: found.entry.0,
            digest: version.digest(),
            n_pages: version.n_pages(),
            page_size: version.page_size(),
            schema_epoch: self.epoch + database.schema_epoch(),
        });
        let mut slot = lock(&self.slot);
        if !self.is_in_epoch() || !has_tables(version.n_pages()) || database.is_broken() {
            *slot = None;
        }
        let pin = slot.as_ref()?.pin();
        pin.set(&version);
        pin.keep(Some(version));
        self.kept
    }
}

/// For a reader in another process.
impl LocalReader {
    pub(super) fn for_process(replica: &Arc<LocalReplica>, name: &str, state: &Arc<PinState>) -> Self {
        Self { process: Some(Arc::clone(state)), ..Self::new(replica, name.as_bytes()) }
    }

    pub(super) fn is_watching(&self) -> bool {
        self.watch.is_some()
    }

    pub(super) fn end_watch(&mut self) {
        self.watch = None;
    }

    /// The version of the last pin.
    pub(super) fn pinned(&self) -> Option<PinnedVersion> {
        let LocalVersion { id, entry, digest, n_pages, page_size, schema_epoch, .. } = self.kept?;
        let key = VersionKey { id, schema_epoch };
        let epoch = self.epoch;
        let includes = self.includes;
        Some(PinnedVersion { key, epoch, entry, includes, digest, n_pages, page_size })
    }

    /// The pinned version, if it has this ID. While it is the committed one, it has the addresses of pages
    /// that were evicted since.
    pub(super) fn version_with_addresses(&self, id: VersionId) -> Option<Arc<Version>> {
        let slot = lock(&self.slot);
        let open =
            slot.as_ref().filter(|open| self.is_in_epoch() && open.database.instance() == id.instance)?;
        let kept = open.pin().kept().filter(|kept| kept.seq() == VersionSeq(id.number))?;
        let committed = open.database.pin(View::Committed);
        Some(if committed.seq() == kept.seq() { committed } else { kept })
    }

    /// The pages in which the pinned version differs from `cached`; `None` if they are unknown.
    pub(super) fn changed_since(&self, cached: VersionKey) -> Option<Vec<u32>> {
        let key = self.pinned()?.key;
        let is_related = (cached.id.instance, cached.schema_epoch) == (key.id.instance, key.schema_epoch);
        // The first query makes the database record its changes.
        let from = if is_related { cached.id.number } else { key.id.number };
        let changed = self.database()?.changed_between(VersionSeq(from), VersionSeq(key.id.number))?;
        let others = changed.into_iter().map(|page| page.0).filter(|page| *page != 1);
        if !is_related {
            return None;
        }
        let first_page = if cached == key { None } else { Some(1) };
        Some(first_page.into_iter().chain(others).collect())
    }
}

fn copy_page(version: &Version, page: u32, out: &mut [u8]) -> Result<(), String> {
    if !(1..=version.n_pages()).contains(&page) || out.len() != version.page_size() as usize {
        return Err(format!("expected a page of {version:?}, found page {page} of {} bytes", out.len()));
    }
    match version.read(PageNo(page)).map_err(|error| error.0)? {
        Some(image) => out.copy_from_slice(image.as_slice()),
        None => out.fill(0),
    }
    Ok(())
}
