//! A link beside the own node: it takes pages from there, and tells the node of commits.

use std::time::{Duration, Instant};

use dqlite_wire::{Access, PageSet};

use super::trail::Trail;
use super::{Link, idle};
use crate::attached_commits;
use crate::own_node::Attachment;
use crate::target::Target;
use crate::trouble::{Trouble, code};
use crate::version::Version;

/// What a link caches while the own node supplies pages: enough for those that each commit changes.
const CACHE_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct OwnPages {
    node: Attachment,
    pub(super) trail: Trail,
    /// What the node had applied when the last version came, and when the one before it did.
    applied: [u64; 2],
}

impl Link {
    /// As [`Link::open`], for a file that has page 1 from the own node. A new link connects with its first transaction.
    pub fn open_unconnected(target: &Target) -> Result<Self, Trouble> {
        let idle = Self::take_from(&mut idle::links(), target);
        idle.map_or_else(|| Self::choose_database(target), Ok)
    }

    /// The file has read from the own node, so the version in hand may be older than what it has seen.
    pub fn expire(&mut self) {
        self.validated = None;
    }

    /// Continues a read that began on the own node, if its version is still the leader's.
    pub fn continue_read(&mut self, local: &Version) -> Result<(), Trouble> {
        self.begin(Access::Read, Duration::ZERO)?;
        if self.version.is_some_and(|version| version.matches(local)) {
            return Ok(());
        }
        self.release();
        self.forecast.handle_conflict(Instant::now());
        let text = "another program has written since the transaction began: begin it again";
        Err(self.failed(Trouble::new(code::BUSY_SNAPSHOT, text)))
    }

    /// Whether a transaction that reads first should begin with the write lock.
    pub fn expects_write(&self) -> bool {
        self.forecast.expects_write(Instant::now())
    }

    /// The version of this response is in hand now.
    pub(super) fn extend_trail(&mut self, set: &PageSet) {
        let Some((node, _)) = self.own.node.attach(&self.target) else {
            self.own = OwnPages::default();
            return;
        };
        self.own.applied = [node.replica().applied(), self.own.applied[0]];
        node.hint(self.line.address().unwrap_or_default(), &set.into());
        self.own.trail.note_changed(set.changed.as_deref().unwrap_or_default().iter().copied());
        self.own.trail.note_version(set.into());
    }

    /// Returns whether the page is in the cache now.
    pub(super) fn fetch_from_replica(&mut self, page: u32) -> bool {
        let (Some(version), Some((_, reader))) = (self.version, self.own.node.get()) else { return false };
        if let Some(local) = reader.pin() {
            self.own.trail.move_anchor(&local.into());
        }
        reader.release();
        let mut image = vec![0; version.page_size as usize];
        let is_found =
            self.own.trail.source_of(page).is_some_and(|id| reader.read_unchanged(id, page, &mut image));
        if is_found {
            self.cache.insert(page, image.into());
            self.cache.shrink_to(CACHE_BYTES);
            // The few misses that remain would add up to requests for whole regions.
            self.read_ahead = Default::default();
        }
        is_found
    }

    /// Stale reads of this process must include the commit that has just succeeded.
    pub(super) fn tell_own_node_of_commit(&mut self) {
        let index = self.version.map(|version| version.position().0);
        if let Some(directory) = &self.target.directory
            && self.own.node.attach(&self.target).is_none()
        {
            attached_commits::note(directory, index);
        }
        let Some((node, reader)) = self.own.node.attach(&self.target) else { return };
        // If the node had this entry before the commit, either no page has changed, or its log has another history.
        let is_placed = index > Some(self.own.applied[1])
            || reader.pin().zip(self.version).is_some_and(|(local, version)| version.matches(&local.into()));
        reader.release();
        node.note_commit(index.filter(|_| is_placed));
        if node.replica().is_readable() && !node.lags() {
            self.cache.shrink_to(CACHE_BYTES);
        }
    }

    pub(super) fn tell_own_node_of_wait(&mut self) {
        self.own.node.attach(&self.target).into_iter().for_each(|(node, _)| node.note_wait(&self.target));
    }
}
