//! Caches pages of one version of a database, up to a limit in bytes. The oldest are evicted first.
//!
//! The images are in the process's [`Pool`], which may drop any but those of page 1 and of the page that was used last.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use dqlite_formats::settings::Unit;

use super::pool::{Image, Pool};

/// The default of `DQLITE_CACHE_KIB`, in bytes.
const CACHE_BYTES: usize = 64 << 20;

const LOCAL_BYTES: usize = 16 << 20;

/// The environment's limits in bytes, for each cache and for all.
fn limits() -> [Option<usize>; 2] {
    ["DQLITE_CACHE_KIB", "DQLITE_PROCESS_CACHE_KIB"].map(|name| {
        let kib = Unit::Kib.parse_within(&std::env::var(name).ok()?, 0..=usize::MAX).ok()?;
        Some(kib.saturating_mul(1 << 10))
    })
}

#[derive(Debug)]
struct Entry {
    number: u64,
    bytes: usize,
    image: Weak<Image>,
}

#[derive(Debug)]
pub struct Cache {
    pool: Arc<Pool>,
    pages: HashMap<u32, Entry>,
    /// Pages with their entry numbers, oldest first. An item is obsolete if its page now has a different
    /// entry number.
    order: VecDeque<(u32, u64)>,
    /// Keeps page 1 in memory, since SQLite reads its header before beginning a transaction.
    first: Option<Arc<Image>>,
    last_used: Option<Arc<Image>>,
    entries: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    /// A cache in the pool of the process, with the limits of the environment.
    pub fn of_process() -> Self {
        static POOL: OnceLock<Arc<Pool>> = OnceLock::new();
        let [each, all] = limits();
        let each = each.unwrap_or(CACHE_BYTES);
        let all = all.unwrap_or(each.max(CACHE_BYTES));
        Self::in_pool(POOL.get_or_init(|| Arc::new(Pool::new(all))), each.min(all))
    }

    /// A cache for pages of a node on this machine. Unless the environment sets limits, all such caches share a smaller
    /// pool.
    pub fn of_local_node() -> Self {
        static POOL: OnceLock<Arc<Pool>> = OnceLock::new();
        if limits() != [None; 2] {
            return Self::of_process();
        }
        Self::in_pool(POOL.get_or_init(|| Arc::new(Pool::new(LOCAL_BYTES))), LOCAL_BYTES)
    }

    /// An empty cache with the same pool and limit.
    pub fn empty_copy(&self) -> Self {
        Self::in_pool(&self.pool, self.bytes_max)
    }

    #[cfg(test)]
    pub fn new(bytes_max: usize) -> Self {
        Self::in_pool(&Arc::new(Pool::new(usize::MAX)), bytes_max)
    }

    fn in_pool(pool: &Arc<Pool>, bytes_max: usize) -> Self {
        let pool = Arc::clone(pool);
        let pages = HashMap::new();
        let order = VecDeque::new();
        Self { pool, pages, order, first: None, last_used: None, entries: 0, bytes: 0, bytes_max }
    }

    pub fn contains(&self, page: u32) -> bool {
        self.pages.get(&page).is_some_and(|entry| entry.image.strong_count() > 0)
    }

    /// Returns `page`, followed by the pages in `ahead` that are not cached and not beyond `n_pages`.
    pub fn missing(&self, page: u32, ahead: Range<u32>, n_pages: u32) -> Vec<u32> {
        let is_wanted = |other: &u32| *other != page && *other <= n_pages && !self.contains(*other);
        std::iter::once(page).chain(ahead.filter(is_wanted)).collect()
    }

    pub fn get(&mut self, page: u32) -> Option<&[u8]> {
        Some(self.last_used.insert(self.pages.get(&page)?.image.upgrade()?).bytes())
    }

    /// Includes pages that the pool has dropped.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn insert(&mut self, page: u32, image: Box<[u8]>) {
        self.remove(page);
        let bytes = image.len();
        let (kept, image) = self.pool.add(image);
        if page == 1 {
            self.first = Some(kept);
        } else {
            self.last_used = Some(kept);
        }
        self.entries += 1;
        self.bytes += bytes;
        self.pages.insert(page, Entry { number: self.entries, bytes, image });
        self.order.push_back((page, self.entries));
        self.shrink_to(self.bytes_max);
    }

    /// Drops the oldest pages beyond `bytes`. The newest one stays in any case: SQLite is about to read it.
    pub fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && self.pages.len() > 1
            && let Some((page, number)) = self.order.pop_front()
        {
            if self.pages.get(&page).is_some_and(|entry| entry.number == number) {
                self.remove(page);
            }
        }
        debug_assert!(self.bytes <= bytes || self.pages.len() <= 1, "only the newest page exceeds the limit");
        if self.order.len() > 2 * self.pages.len() + 64 {
            let pages = &self.pages;
            self.order.retain(|(page, number)| pages.get(page).is_some_and(|entry| entry.number == *number));
        }
    }

    /// Lets `update` modify a cached page. The page is evicted if it returns false.
    pub fn update(&mut self, page: u32, update: impl FnOnce(&mut [u8]) -> bool) {
        if let Some(mut image) = self.get(page).map(Box::<[u8]>::from)
            && update(&mut image)
        {
            self.insert(page, image);
        } else {
            self.remove(page);
        }
    }

    pub fn remove(&mut self, page: u32) {
        if let Some(entry) = self.pages.remove(&page) {
            self.bytes -= entry.bytes;
            self.pool.release(entry.image);
        }
    }

    /// Drops pages beyond the end of the database.
    pub fn truncate(&mut self, n_pages: u32) {
        let gone: Vec<u32> = self.pages.keys().copied().filter(|page| *page > n_pages).collect();
        gone.into_iter().for_each(|page| self.remove(page));
    }

    pub fn clear(&mut self) {
        *self = Self::in_pool(&self.pool, self.bytes_max);
    }

    /// Drops the images of all caches of the process.
    pub fn clear_pool(&self) {
        self.pool.clear();
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.pages.drain().for_each(|(_, entry)| self.pool.release(entry.image));
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Cache, Pool};

    fn image(byte: u8) -> Box<[u8]> {
        vec![byte; 100].into()
    }

    #[test]
    fn the_oldest_pages_leave_and_the_limit_holds() {
        let mut cache = Cache::new(1000);
        for page in 1..=20 {
            cache.insert(page, image(1));
            cache.insert(1, image(2));
        }
        assert_eq!(cache.bytes(), 1000);
        assert_eq!(
            [1, 2, 20].map(|page| cache.get(page).map(Box::from)),
            [Some(image(2)), None, Some(image(1))]
        );
        for _ in 0..10_000 {
            cache.insert(1, image(3));
        }
        assert!(cache.order.len() < 100);
        cache.truncate(19);
        assert_eq!((cache.contains(20), cache.bytes()), (false, 900));
        let mut tiny = Cache::new(10);
        tiny.insert(1, image(1));
        assert!(tiny.get(1).is_some());
    }

    #[test]
    fn caches_share_equal_images_and_one_limit() {
        let pool = Arc::new(Pool::new(1000));
        let [mut idle, mut busy] = [(); 2].map(|()| Cache::in_pool(&pool, 1000));
        for cache in [&mut idle, &mut busy] {
            (1..=8).for_each(|page| cache.insert(page.into(), image(page)));
        }
        assert_eq!(pool.bytes(), 800);
        busy.update(2, |image| {
            image.fill(99);
            true
        });
        assert_eq!((idle.get(2), busy.get(2)), (Some(&*image(2)), Some(&*image(99))));
        (11..=20).for_each(|page| busy.insert(page.into(), image(page)));
        assert_eq!(pool.bytes(), 1000);
        assert!((11..=20).all(|page| busy.contains(page)));
        assert_eq!([1, 2, 3].map(|page| idle.contains(page)), [true, true, false]);
        drop(busy);
        assert_eq!(pool.bytes(), 0);
    }
}
