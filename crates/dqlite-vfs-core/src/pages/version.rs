//! Versions of a database as leaders identify them, and how to compare the versions of different nodes.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite_os::access::replica::VersionId;
use dqlite_wire::{Identity, PageSet};

/// A committed version of a database on the local node.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaVersion {
    /// Valid during this run of the node.
    pub id: VersionId,
    /// The first and the last log entry at which the database is known to have had this content.
    pub entries: (u64, u64),
    /// Identifies the content, and is the same on every node.
    pub digest: u64,
    /// The size of the database in pages.
    pub n_pages: u32,
    /// The size of a page in bytes.
    pub page_size: u32,
    /// Changes whenever a schema cookie may have been reused for a different schema.
    pub schema_epoch: u64,
}

/// A version of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// Valid during one run of the leader.
    pub id: VersionId,
    /// The last log entry that may have changed the database; 0 if it is not known.
    entry: u64,
    /// The last log entry that the leader had applied.
    applied: u64,
    identity: Identity,
    pub n_pages: u32,
    pub page_size: u32,
}

impl From<&PageSet> for Version {
    fn from(set: &PageSet) -> Self {
        let PageSet { version: (instance, number), entry, applied, identity, n_pages, page_size, .. } = *set;
        Self { id: VersionId { instance, number }, entry, applied, identity, n_pages, page_size }
    }
}

impl From<ReplicaVersion> for Version {
    fn from(local: ReplicaVersion) -> Self {
        let ReplicaVersion { id, entries: (entry, applied), digest, n_pages, page_size, .. } = local;
        // No commit is based on this version, so nothing asks for its leadership.
        Self { id, entry, applied, identity: Identity { digest, term: 0, run: 0 }, n_pages, page_size }
    }
}

impl Version {
    /// The log entries at which a committed version is known to have been the newest.
    pub fn entries(&self) -> RangeInclusive<u64> {
        self.entry..=self.applied
    }

    /// The database's instance, and the term and run of its leader.
    pub fn leadership(&self) -> (u64, u64, u64) {
        (self.id.instance, self.identity.term, self.identity.run)
    }

    /// Whether both are of one database during one leadership.
    pub fn has_leadership_of(&self, other: &Self) -> bool {
        self.leadership() == other.leadership()
    }

    /// Whether `other` is provably the same version. It may come from any node, and either node may be ahead.
    pub fn matches(&self, other: &Self) -> bool {
        self.id == other.id
            || (self.has_content_of(other) && (self.is_same_as(other) || other.is_same_as(self)))
    }

    /// The leader's applied index and the version's identity, for requests about later entries.
    pub fn position(&self) -> (u64, Identity) {
        (self.applied, self.identity)
    }

    /// Returns a version that stands for this one plus a group's changes. No leader has numbered it, so its
    /// number comes from a range that leaders never reach. It keeps the identity, so that the schema cookie
    /// is still trusted.
    pub fn changed_in_group(&self, n_pages: u32) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1 << 63);
        let id = VersionId { instance: self.id.instance, number: NEXT.fetch_add(1, Ordering::Relaxed) };
        Self { id, entry: 0, n_pages, ..*self }
    }

    /// Encodes the version for another process on this machine. The fifth word is always 1.
    pub fn to_words(self) -> [u64; 10] {
        let Self { id, entry, applied, identity: Identity { digest, term, run }, n_pages, page_size } = self;
        [id.instance, id.number, entry, applied, 1, digest, term, run, n_pages.into(), page_size.into()]
    }

    pub fn from_words(words: [u64; 10]) -> Option<Self> {
        let [instance, number, entry, applied, 1, digest, term, run, n_pages, page_size] = words else {
            return None;
        };
        Some(Self {
            id: VersionId { instance, number },
            entry,
            applied,
            identity: Identity { digest, term, run },
            n_pages: n_pages.try_into().ok()?,
            page_size: page_size.try_into().ok().filter(|size| (512..=65536).contains(size))?,
        })
    }

    /// Whether it is known to have been committed.
    pub fn is_committed(&self) -> bool {
        self.entry != 0
    }

    /// Whether it has only the page that a new database has.
    pub fn is_empty(&self) -> bool {
        self.n_pages <= 1
    }

    /// Whether both have the same digest.
    pub fn has_content_of(&self, other: &Self) -> bool {
        self.identity.digest == other.identity.digest
    }

    /// Whether the database was changed by an entry that the previous leader had not applied.
    pub fn was_changed_after(&self, last: &Self) -> bool {
        self.entry > last.applied
    }

    /// Whether a transaction on `last`, the previous leader's version, can continue on this version from the
    /// new leader.
    ///
    /// If both leaders have the same log, the indexes show that the database has not changed since the
    /// previous leader's applied index. After a recovery or a restore, a different log may use the same
    /// indexes, and only the digests differ.
    pub fn is_same_as(&self, last: &Self) -> bool {
        self.is_committed()
            && last.is_committed()
            && (self.entry..=self.applied).contains(&last.applied)
            && (self.n_pages, self.page_size) == (last.n_pages, last.page_size)
            && self.has_content_of(last)
    }
}

#[cfg(test)]
mod tests {
    use dqlite_os::access::replica::VersionId;

    use super::{Identity, Version};

    fn version((entry, applied): (u64, u64), digest: u64) -> Version {
        let identity = Identity { digest, term: 2, run: 3 };
        Version {
            id: VersionId { instance: 1, number: 2 },
            entry,
            applied,
            identity,
            n_pages: 1,
            page_size: 4096,
        }
    }

    #[test]
    fn a_cluster_that_was_restored_from_a_backup_is_not_taken_for_the_next_leader() {
        let last = version((40, 5000), 7);
        for (next, same) in [
            ((40, 5000), true),
            ((4000, 5001), true),
            ((5001, 5001), false),
            ((0, 5001), false),
            // A log that was restarted.
            ((1, 45), false),
        ] {
            assert_eq!(version(next, 7).is_same_as(&last), same, "{next:?}");
        }
    }

    #[test]
    fn equal_entries_and_terms_do_not_make_another_content_the_same() {
        let last = version((40, 5000), 7);
        assert!(!version((40, 5000), 8).is_same_as(&last));
        assert!(!Version { n_pages: 2, ..last }.is_same_as(&last));
    }
}
