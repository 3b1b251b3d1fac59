//! Version history: the recent versions of a session, and the pages that changed between them.
//!
//! A writer's version is often one that the local node does not have. But if the node had an earlier one, the *anchor*, it
//! can supply each page that neither side has changed since.

use std::collections::{HashMap, VecDeque};

use dqlite_os::access::replica::VersionId;

use crate::pages::version::Version;

/// Limit for the versions that may become the anchor.
const VERSIONS_MAX: usize = 32;

/// Limit for changed pages. Beyond it, the history is reset.
const PAGES_MAX: usize = 8192;

#[derive(Debug, Default)]
pub struct VersionHistory {
    /// Counts the changes of the current version.
    step: u64,
    /// The last step that changed each page.
    changed: HashMap<u32, u64>,
    /// Recent versions with their steps, oldest first.
    versions: VecDeque<(Version, u64)>,
    /// The ID of a version on the local node, and the step at which the session had its content.
    anchor: Option<(VersionId, u64)>,
}

impl VersionHistory {
    pub fn note_changed(&mut self, pages: impl ExactSizeIterator<Item = u32>) {
        if self.versions.is_empty() || self.changed.len() + pages.len() > PAGES_MAX {
            *self = Self::default();
        } else if pages.len() > 0 {
            self.step += 1;
            self.changed.extend(pages.map(|page| (page, self.step)));
        }
    }

    /// Records the current version. Its changed pages must have been recorded already.
    pub fn note_version(&mut self, version: Version) {
        // Truncated pages can reappear as zeros without being written.
        if self.versions.back().is_some_and(|(last, _)| version.n_pages < last.n_pages) {
            *self = Self::default();
        }
        if self.versions.len() == VERSIONS_MAX {
            self.versions.pop_front();
        }
        self.versions.push_back((version, self.step));
    }

    /// Advances the anchor, given the local node's committed version. If that node is the leader, it knows
    /// all of the session's versions by their IDs.
    pub fn move_anchor(&mut self, local: &Version) {
        let found = self.versions.iter().rev().find_map(|(version, step)| {
            match version.id.instance == local.id.instance {
                true => Some((version.id, *step)),
                false => version.matches(local).then_some((local.id, *step)),
            }
        });
        self.anchor = found.or(self.anchor);
    }

    /// A version of the local node in which this page is as in the current version.
    pub fn source_of(&self, page: u32) -> Option<VersionId> {
        let (id, step) = self.anchor?;
        self.changed.get(&page).is_none_or(|changed| *changed <= step).then_some(id)
    }
}

#[cfg(test)]
mod tests {
    use dqlite_os::access::replica::VersionId;

    use super::{Version, VersionHistory};
    use crate::ReplicaVersion;

    fn version(node: u64, entry: u64, digest: u64) -> Version {
        let id = VersionId { instance: node, number: entry };
        let entries = (entry, entry);
        ReplicaVersion { id, entries, digest, n_pages: 9, page_size: 512, schema_epoch: 0 }.into()
    }

    #[test]
    fn only_pages_that_are_unchanged_since_a_proven_version_have_a_source() {
        let mut history = VersionHistory::default();
        for (entry, page) in [(10, 2), (11, 3), (12, 4)] {
            history.note_changed([page].into_iter());
            history.note_version(version(1, entry, entry));
        }
        let mut sources = |local| {
            history.move_anchor(&local);
            [3, 4].map(|page| history.source_of(page))
        };
        assert_eq!(sources(version(2, 11, 99)), [None; 2], "the same entry of another history");
        assert_eq!(sources(version(2, 7, 11)), [None; 2], "a digest alone");
        assert_eq!(sources(version(2, 11, 11)), [Some(VersionId { instance: 2, number: 11 }), None]);
        assert_eq!(
            sources(version(2, 13, 13)),
            [Some(VersionId { instance: 2, number: 11 }), None],
            "the anchor stays"
        );
        assert_eq!(
            sources(version(1, 10, 10)),
            [Some(VersionId { instance: 1, number: 12 }); 2],
            "the local node leads"
        );

        let mut shorter = version(1, 13, 13);
        shorter.n_pages = 2;
        history.note_version(shorter);
        assert_eq!(history.source_of(3), None);
    }
}
