//! Tracks whether a transaction's version belongs to the same history as the previous transaction's. Only
//! then do equal schema cookies imply equal schemas.

use crate::pages::version::{ReplicaVersion, Version};

/// Where a version came from. All versions from one origin share a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The number of a session's connection to a leader.
    Session(u64),
    /// The instance of the database on the local node, and its schema epoch.
    Replica(u64, u64),
}

impl From<ReplicaVersion> for Origin {
    fn from(version: ReplicaVersion) -> Self {
        Self::Replica(version.id.instance, version.schema_epoch)
    }
}

#[derive(Debug, Default)]
pub(super) struct SchemaContinuity {
    /// The last version of which SQLite may have parsed the schema.
    last: Option<(Origin, Version)>,
    /// The previous origin, if it shares its history with the last one. Reads and writes alternate between
    /// the two.
    twin: Option<Origin>,
    /// An origin on the local node, and a leader's version that the node is known to have had.
    proof: Option<(Origin, Version)>,
}

impl SchemaContinuity {
    /// A transaction begins. Returns whether its schema cookie can be trusted.
    pub(super) fn continues(&mut self, origin: Origin, version: Version) -> bool {
        let Some((before, last)) = self.last.replace((origin, version)).filter(|it| it.0 != origin) else {
            return true;
        };
        let is_proven = self.proof.is_some_and(|(own, theirs)| {
            (own == before && theirs.has_leadership_of(&version))
                || (own == origin && theirs.has_leadership_of(&last))
        });
        let continues = is_proven || self.twin == Some(origin) || version.has_content_of(&last);
        self.twin = continues.then_some(before);
        continues
    }

    pub(super) fn knows(&self, origin: Origin) -> bool {
        self.twin == Some(origin) || self.last.is_some_and(|last| last.0 == origin)
    }

    /// Records that a local origin shares the leader's history. Comparing digests is not enough: while others
    /// are writing, two consecutive transactions may never see the same content.
    pub(super) fn note_proof(&mut self, own: Origin, theirs: Version) {
        self.proof = Some((own, theirs));
    }

    /// Records the version that a commit created. It continues the history even if the commit went to a new
    /// leader, because it was applied to the same content.
    pub(super) fn note_commit(&mut self, origin: Origin, version: Version) {
        self.last = Some((origin, version));
    }
}

#[cfg(test)]
mod tests {
    use dqlite_os::access::replica::VersionId;

    use super::Origin::{Replica, Session};
    use super::SchemaContinuity;
    use crate::ReplicaVersion;

    #[test]
    fn two_origins_alternate_without_doubt_only_after_they_had_the_same_content() {
        let mut continuity = SchemaContinuity::default();
        for (origin, digest, continues) in [
            (Session(1), 1, true),
            (Replica(7, 1), 2, false),
            (Session(1), 3, false),
            (Replica(7, 1), 3, true),
            (Session(1), 4, true),
            (Replica(7, 1), 5, true),
            (Replica(7, 3), 6, false),
            (Session(1), 7, false),
        ] {
            let version = ReplicaVersion {
                id: VersionId { instance: 0, number: 0 },
                entries: (1, 1),
                digest,
                n_pages: 2,
                page_size: 512,
                schema_epoch: 0,
            };
            assert_eq!(continuity.continues(origin, version.into()), continues, "{origin:?} {digest}");
        }
    }
}
