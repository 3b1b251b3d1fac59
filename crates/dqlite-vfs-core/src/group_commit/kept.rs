//! Kept pages: a worker's cache between its turns, and the changes by which each turn updates it.
//!
//! Invariant: all kept pages are of one version that the leader has numbered. A page that a group has changed
//! and not committed is never kept, so the outcome of a turn has no effect on them.

use std::collections::{BTreeSet, VecDeque};

use super::{SeededBug, has_bug};
use crate::base::memory;
use crate::pages::Pages;
use crate::pages::cache::Cache;
use crate::pages::change_log::ChangeLog;
use crate::session::Leadership;

/// A number that no version has.
const NO_VERSION: u64 = u64::MAX;

/// Limit for the remembered numbers of outdated pages. The oldest leave first.
const OUTDATED_MAX: usize = 256;

/// How the pages of a turn differ from those that its worker has kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The number and the page count of the leader's version below the group's pending pages.
    pub number: u64,
    pub n_pages: u32,
    /// The pages in which that version may differ from the worker's. `None` if any may.
    pub changed: Option<BTreeSet<u32>>,
    /// The pages that earlier statements of the group have changed on top of it.
    pub pending: BTreeSet<u32>,
}

impl Changes {
    /// The changes since version `kept` of `leadership`. `None` if the log is of another leadership.
    pub(super) fn new(
        log: &ChangeLog,
        leadership: Leadership,
        kept: u64,
        pending: BTreeSet<u32>,
    ) -> Option<Self> {
        let version = log.version().filter(|version| version.leadership() == leadership)?;
        Some(Self {
            number: version.id.number,
            n_pages: version.n_pages,
            changed: log.changed_since(kept),
            pending,
        })
    }

    /// Whether a kept image of this page is valid in the turn.
    pub fn is_unchanged(&self, page: u32) -> bool {
        self.is_of_leader(page) && self.changed.as_ref().is_some_and(|changed| !changed.contains(&page))
    }

    /// Whether the turn reads this page as the leader's version has it. The leader rewrites the header of page 1.
    fn is_of_leader(&self, page: u32) -> bool {
        (2..=self.n_pages).contains(&page) && !self.pending.contains(&page)
    }
}

pub struct KeptPages {
    cache: Cache,
    /// The leadership and the number of the cache's version.
    version: Option<(Leadership, u64)>,
    /// Set during a turn, unless the node's process reports no changes.
    turn: Option<Changes>,
    /// Pages that were kept until they changed, oldest first.
    outdated: VecDeque<u32>,
}

impl KeptPages {
    pub fn new(cache: Cache) -> Self {
        Self { cache, version: None, turn: None, outdated: VecDeque::new() }
    }

    pub fn has_version(&self) -> bool {
        self.version.is_some()
    }

    /// The number of the kept version, to send with the request for a turn under this leadership.
    pub fn number_in(&self, leadership: Leadership) -> u64 {
        self.version
            .filter(|(own, _)| *own == leadership || has_bug(SeededBug::KeepsPagesOfOtherLeader))
            .map_or(NO_VERSION, |(_, number)| number)
    }

    /// `changes` is the answer to [`Self::number_in`].
    pub fn begin_turn(&mut self, leadership: Leadership, changes: Option<Changes>) {
        match changes.as_ref().and_then(|changes| changes.changed.as_ref()) {
            Some(changed) => {
                self.outdated.extend(changed.iter().filter(|page| self.cache.contains(**page)));
                self.outdated.drain(..self.outdated.len().saturating_sub(OUTDATED_MAX));
                changed.iter().for_each(|page| self.cache.remove(*page));
            }
            None if has_bug(SeededBug::KeepsPagesWithoutProof) => {}
            None => self.cache.clear(),
        }
        self.version = changes.as_ref().map(|changes| (leadership, changes.number));
        self.turn = changes;
    }

    /// A page of the open turn. It stays available until another is read or kept.
    pub fn get(&mut self, page: u32) -> Option<&[u8]> {
        if self.applies_to(page) { self.cache.get(page) } else { None }
    }

    pub fn contains(&self, page: u32) -> bool {
        self.applies_to(page) && self.cache.contains(page)
    }

    /// How many more bytes the open turn can keep without an eviction.
    pub fn free_bytes(&self) -> usize {
        if self.turn.is_some() { self.cache.bytes_max().saturating_sub(self.cache.bytes()) } else { 0 }
    }

    /// Takes pages that the open turn has received.
    pub fn keep(&mut self, pages: Pages) {
        for (page, image) in pages {
            if memory::check(image.len()).is_err() {
                return self.cache.clear_pool();
            }
            if self.applies_to(page) || has_bug(SeededBug::KeepsPendingPages) {
                self.cache.insert(page, image);
            }
        }
    }

    /// Removes up to `count` of the pages that were outdated last, for a request that renews them.
    pub fn take_outdated(&mut self, count: usize) -> VecDeque<u32> {
        self.outdated.split_off(self.outdated.len().saturating_sub(count))
    }

    /// Nothing is read or kept until the next turn.
    pub fn end_turn(&mut self) {
        self.turn = None;
    }

    fn applies_to(&self, page: u32) -> bool {
        self.turn.as_ref().is_some_and(|changes| changes.is_of_leader(page))
    }
}
