//! The version that a session has read last, with pages of it.
//!
//! Invariant: all pages in the cache are of that version.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dqlite_wire::PageSet;

use crate::base::error::VfsError;
use crate::base::memory;
use crate::base::platform::Uptime;
use crate::local::pages::LocalPages;
use crate::pages::Pages;
use crate::pages::cache::Cache;
use crate::pages::change_log::{Cause, ChangeLog};
use crate::pages::read_ahead::{Limits, ReadAhead};
use crate::pages::version::Version;
use crate::stubs::target::Target;

/// The cache size while the local node supplies pages. It is enough for the pages that every commit changes.
const LOCAL_CACHE_BYTES: usize = 256 << 10;

/// The same for groups of workers. The node lacks what other machines have just changed, and fetching that would hold
/// the write lock for a round trip. Cached pages need no request, since the leader sends deltas for them.
const WORKERS_CACHE_BYTES: usize = 4 << 20;

/// Counts this process's commits and its waits for commits. Even stale reads must reflect both.
static COMMITS: AtomicU64 = AtomicU64::new(0);

/// The moment just before a request. Age is measured from here, since the response may have been delayed.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    at: Uptime,
    commits: u64,
}

impl Asked {
    pub fn now() -> Self {
        Self { at: Uptime::now(), commits: COMMITS.load(Ordering::Acquire) }
    }
}

/// What the local node has supplied of the current version.
#[derive(Default)]
struct FromNode {
    bytes: usize,
    /// The page that is in `image`, unless that went into the cache.
    page: Option<u32>,
    image: Vec<u8>,
}

pub struct CurrentVersion {
    version: Option<Version>,
    /// When the version was last known to be the newest committed one.
    validated: Option<Asked>,
    cache: Cache,
    read_ahead: ReadAhead,
    local: LocalPages,
    from_node: FromNode,
    /// The session serves groups of workers, and the local node supplies pages.
    is_for_workers: bool,
    /// Leads to `version`. Only a session that has served groups of workers has one.
    change_log: Option<ChangeLog>,
}

impl CurrentVersion {
    pub fn new(cache: Cache) -> Self {
        Self {
            version: None,
            validated: None,
            cache,
            read_ahead: ReadAhead::default(),
            local: LocalPages::default(),
            from_node: FromNode::default(),
            is_for_workers: false,
            change_log: None,
        }
    }

    pub fn get(&self) -> Option<Version> {
        self.version
    }

    /// The instance and the number of the version, as the client protocol has them.
    pub fn id(&self) -> Option<(u64, u64)> {
        self.version.map(|version| (version.id.instance, version.id.number))
    }

    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    pub fn cache_for_workers(&mut self, target: &Target) {
        self.is_for_workers = self.local.has_usable_node(target);
        self.change_log.get_or_insert_with(|| ChangeLog::new(self.version));
    }

    pub fn change_log(&self) -> Option<&ChangeLog> {
        self.change_log.as_ref()
    }

    pub fn stop_caching_for_workers(&mut self) {
        if std::mem::take(&mut self.is_for_workers) {
            self.cache.shrink_to(LOCAL_CACHE_BYTES);
        }
    }

    pub fn page(&mut self, page: u32) -> Option<&[u8]> {
        if self.from_node.page == Some(page) { Some(&self.from_node.image) } else { self.cache.get(page) }
    }

    /// Checks that there is memory to receive and cache these pages. If not, empties all caches and reduces
    /// the list to its first page. Fails if even that does not fit.
    pub fn fit_to_memory(&mut self, pages: &mut Vec<u32>) -> Result<(), VfsError> {
        let bytes_each = 2 * self.version.map_or(0, |version| version.page_size as usize);
        memory::check(pages.len() * bytes_each).or_else(|_| {
            self.cache.clear_pool();
            self.read_ahead = ReadAhead::default();
            pages.truncate(1);
            memory::check_now(bytes_each)
        })
    }

    pub fn set_validated(&mut self, asked: Option<Asked>) {
        self.validated = asked;
    }

    #[cfg(test)]
    pub fn validated_at(&self) -> Option<Uptime> {
        self.validated.map(|asked| asked.at)
    }

    /// Whether the version includes every commit older than `limit`, and every commit of this process.
    pub fn is_younger_than(&self, limit: Duration) -> bool {
        self.version.is_some()
            && self
                .validated
                .is_some_and(|it| it.at.elapsed() < limit && it.commits == COMMITS.load(Ordering::Acquire))
    }

    /// Moves on to the version of a response from `leader`. `written` has the pages of the commit that made it.
    pub fn advance(&mut self, target: &Target, leader: &str, set: &PageSet, written: Pages) {
        self.from_node = FromNode::default();
        self.local.note_written(written.keys().copied());
        match &set.changed {
            Some(changed) => {
                changed.iter().for_each(|page| self.cache.update(*page, |image| set.update(*page, image)))
            }
            None => self.clear_cache(),
        }
        if self.version.is_some_and(|old| set.n_pages < old.n_pages) {
            self.cache.truncate(set.n_pages);
        }
        self.keep(set);
        self.version = Some(set.into());
        self.local.note_version(target, leader, set);
        if let Some(log) = &mut self.change_log {
            // Every commit has page 1.
            let cause = if written.is_empty() { Cause::Begin } else { Cause::Commit };
            log.advance(set.into(), cause, set.changed.iter().flatten().chain(written.keys()).copied());
        }
        written.into_iter().for_each(|(page, image)| self.cache.insert(page, image));
    }

    /// Caches the pages of a response. The first is the one that is needed now, so it is inserted last to
    /// protect it from eviction.
    pub fn keep(&mut self, set: &PageSet) {
        for (page, image) in set.images().collect::<Vec<_>>().into_iter().rev() {
            self.cache.insert(page, image.into());
        }
    }

    /// Tries to load the page from the local node unless it is cached. Returns whether [`Self::page`] has it now.
    pub fn load(&mut self, page: u32) -> bool {
        if self.page(page).is_some() {
            return true;
        }
        let Some(version) = self.version else { return false };
        let cache_bytes = self.local_cache_bytes();
        let from_node = &mut self.from_node;
        from_node.page = None;
        from_node.image.resize(version.page_size as usize, 0);
        if !self.local.read(page, &mut from_node.image) {
            return false;
        }
        from_node.bytes = from_node.bytes.saturating_add(from_node.image.len());
        let replaces_cache = self.local.replaces_cache();
        // The pages of a scan would only push each other out of the cache.
        if replaces_cache && from_node.bytes > cache_bytes && page != 1 {
            from_node.page = Some(page);
        } else {
            self.cache.insert(page, std::mem::take(&mut from_node.image).into());
        }
        if replaces_cache {
            self.cache.shrink_to(cache_bytes);
            // The few misses that remain would add up to requests for whole regions.
            self.read_ahead = ReadAhead::default();
        }
        true
    }

    /// A missing page, then those that are likely to be read next. `None` without a version.
    pub fn pages_to_fetch(&mut self, page: u32) -> Option<Vec<u32>> {
        let version = self.version?;
        let page_size = version.page_size as usize;
        let capacity = self.cache.bytes_max() / page_size;
        // All machines would wait while a group fetches a whole region, which the local node soon supplies anyway.
        let room =
            if self.is_for_workers { 0 } else { capacity.saturating_sub(self.cache.bytes() / page_size) };
        let ahead = self.read_ahead.handle_miss(page, Limits { page_size, capacity, room });
        Some(self.cache.missing(page, ahead, version.n_pages))
    }

    /// A commit has succeeded. If another connection of this process has committed meanwhile, its version may be newer.
    pub fn note_commit(&mut self, target: &Target, asked: Asked) {
        if self.local.note_commit(target, self.version) {
            self.cache.shrink_to(self.local_cache_bytes());
        }
        let is_newest = COMMITS.fetch_add(1, Ordering::AcqRel) == asked.commits;
        self.validated = is_newest.then_some(Asked { commits: asked.commits + 1, ..asked });
    }

    pub fn expect_turn(&mut self, target: &Target) {
        self.local.expect_turn(target);
    }

    /// A commit of this process has made `version` on a connection of the local node's process.
    pub fn note_commit_in_turn(&mut self, target: &Target, version: Option<Version>) {
        self.local.note_commit(target, version);
        // The few writes between turns must not add up to requests for whole regions.
        self.read_ahead = ReadAhead::default();
        COMMITS.fetch_add(1, Ordering::AcqRel);
    }

    /// A wait for commits has ended. With `stale`, the next read of any session would otherwise stay on its old version.
    pub fn note_wait() {
        COMMITS.fetch_add(1, Ordering::AcqRel);
    }

    /// Forgets the version, and so its pages.
    pub fn forget(&mut self) {
        self.version = None;
        self.validated = None;
        self.clear_cache();
    }

    fn local_cache_bytes(&self) -> usize {
        if self.is_for_workers { WORKERS_CACHE_BYTES } else { LOCAL_CACHE_BYTES }
    }

    fn clear_cache(&mut self) {
        self.cache.clear();
        self.from_node = FromNode::default();
        self.local.clear();
        if let Some(log) = &mut self.change_log {
            *log = ChangeLog::new(None);
        }
        self.read_ahead = ReadAhead::default();
    }
}
