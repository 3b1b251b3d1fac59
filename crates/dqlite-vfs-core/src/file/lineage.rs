//! Lineage: whether the version of a transaction belongs to the same history as that of the last one. Only then does a
//! schema cookie stand for one schema.

use crate::pages::version::{ReplicaVersion, Version};

/// Where a version came from. All versions of one origin have one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The number of a session's connection to a leader.
    Session(u64),
    /// The instance of the database on the local node, and its schema epoch.
    Replica(u64, u64),
}

impl From<ReplicaVersion> for Origin {
    fn from(version: ReplicaVersion) -> Self {
        Self::Replica(version.id.0, version.schema_epoch)
    }
}

#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// The last version of which SQLite may have parsed the schema.
    last: Option<(Origin, Version)>,
    /// The origin before that one, if both have one history. Reads and writes alternate between the two.
    twin: Option<Origin>,
    /// An origin on the local node, and a version of a leader that it has had.
    proof: Option<(Origin, Version)>,
}

impl Lineage {
    /// A transaction begins. Returns whether its schema cookie can be trusted.
    pub(super) fn continues(&mut self, origin: Origin, version: Version) -> bool {
        let Some((before, last)) = self.last.replace((origin, version)).filter(|it| it.0 != origin) else {
            return true;
        };
        let is_proven = self.proof.is_some_and(|(own, theirs)| {
            (own == before && theirs.has_leadership_of(&version))
                || (own == origin && theirs.has_leadership_of(&last))
        });
        let continues = is_proven || self.twin == Some(origin) || version.has_content_of(&last) == Some(true);
        self.twin = continues.then_some(before);
        continues
    }

    pub(super) fn knows(&self, origin: Origin) -> bool {
        self.twin == Some(origin) || self.last.is_some_and(|last| last.0 == origin)
    }

    /// While others write, two transactions may never have the same content.
    pub(super) fn note_proof(&mut self, own: Origin, theirs: Version) {
        self.proof = Some((own, theirs));
    }

    /// A commit has made this version. On the next leader too, it was made on the same content.
    pub(super) fn note_commit(&mut self, origin: Origin, version: Version) {
        self.last = Some((origin, version));
    }
}

#[cfg(test)]
mod tests {
    use super::Lineage;
    use super::Origin::{Replica, Session};
    use crate::ReplicaVersion;

    #[test]
    fn two_origins_alternate_without_doubt_only_after_they_had_the_same_content() {
        let mut lineage = Lineage::default();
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
                id: (0, 0),
                entries: (1, 1),
                digest,
                n_pages: 2,
                page_size: 512,
                schema_epoch: 0,
            };
            assert_eq!(lineage.continues(origin, version.into()), continues, "{origin:?} {digest}");
        }
    }
}
