//! How a session with the leader uses the local node: it reads unchanged pages from the node, and reports its
//! commits to it.

use dqlite_wire::PageSet;

use super::attached_commits;
use super::node::{Attachment, LocalNode};
use crate::pages::history::VersionHistory;
use crate::pages::version::Version;
use crate::stubs::target::Target;

#[derive(Default)]
pub struct LocalPages {
    node: Attachment,
    history: VersionHistory,
    /// The node's applied index when the session received its latest version, and when it received the one
    /// before.
    applied: [u64; 2],
}

impl LocalPages {
    /// Records that the session has moved to the version in this response from `leader`.
    pub fn note_version(&mut self, target: &Target, leader: &str, set: &PageSet) {
        let Some((node, _)) = self.node.attach_at_once(target) else {
            *self = Self::default();
            return;
        };
        self.applied = [node.replica().applied(), self.applied[0]];
        node.hint(leader, &set.into());
        self.history.note_changed(set.changed.as_deref().unwrap_or_default().iter().copied());
        self.history.note_version(set.into());
    }

    /// The session's commit has changed these pages.
    pub fn note_written(&mut self, pages: impl ExactSizeIterator<Item = u32>) {
        self.history.note_changed(pages);
    }

    /// Any page may have changed.
    pub fn clear(&mut self) {
        self.history = VersionHistory::default();
    }

    /// Whether the node makes a large cache unnecessary. A worker keeps its cache: with several writers, it
    /// would otherwise have to fetch pages that only the leader has while holding the write lock.
    pub fn replaces_cache(&mut self) -> bool {
        self.node.get().is_some_and(|(node, _)| node.replica().is_in_process())
    }

    pub fn has_usable_node(&mut self, target: &Target) -> bool {
        self.node.attach_at_once(target).is_some_and(|(node, _)| is_usable(node))
    }

    /// Copies a page of the session's version into `image`. Returns whether the node has that page.
    pub fn read(&mut self, page: u32, image: &mut [u8]) -> bool {
        let Some((_, reader)) = self.node.get() else { return false };
        if let Some(local) = reader.pin_at_once() {
            self.history.move_anchor(&local.into());
        }
        let is_read = self.history.source_of(page).is_some_and(|id| reader.read_unchanged(id, page, image));
        reader.release();
        is_read
    }

    /// Records a successful commit, which this process's stale reads must include. Returns whether the node
    /// makes a large cache unnecessary.
    pub fn note_commit(&mut self, target: &Target, version: Option<Version>) -> bool {
        let index = version.map(|version| version.position().0);
        if let Some(directory) = &target.directory
            && self.node.attach_at_once(target).is_none()
        {
            attached_commits::note(directory, index);
        }
        let Some((node, reader)) = self.node.attach_at_once(target) else { return false };
        // If the node had this entry before the commit, either no page has changed, or its log has another history.
        let is_index_known = index > Some(self.applied[1])
            || reader
                .pin_at_once()
                .zip(version)
                .is_some_and(|(local, version)| version.matches(&local.into()));
        reader.release();
        node.note_commit(if is_index_known { index } else { None });
        // The node has stopped, and another thread may already have copied its record of commits to its
        // successor.
        if let Some(directory) = &target.directory
            && node.replica().is_closed()
        {
            attached_commits::note(directory, index);
            self.node.attach_at_once(target);
            return false;
        }
        is_usable(node)
    }

    /// Prepares for a commit in a turn, which is not preceded by any response from the leader to this
    /// session.
    pub fn expect_turn(&mut self, target: &Target) {
        if let Some((node, _)) = self.node.attach_at_once(target) {
            self.applied = [node.replica().applied(); 2];
        }
    }
}

/// Whether the node runs in this process and has a current copy, which a spare does not.
fn is_usable(node: &LocalNode) -> bool {
    node.replica().is_in_process() && node.replica().is_readable() && !node.lags()
}
