//! Cache: pages of one version of a database, up to a limit in bytes; the oldest leave first.

use std::collections::{HashMap, VecDeque};

/// Pages with their images.
#[derive(Debug)]
pub struct Cache {
    pages: HashMap<u32, (u64, Box<[u8]>)>,
    /// Pages with the number of their entry, oldest first. One that was replaced since has another number.
    order: VecDeque<(u32, u64)>,
    entries: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub fn new(bytes_max: usize) -> Self {
        Self { pages: HashMap::new(), order: VecDeque::new(), entries: 0, bytes: 0, bytes_max }
    }

    pub fn get(&self, page: u32) -> Option<&[u8]> {
        self.pages.get(&page).map(|(_, image)| &**image)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn insert(&mut self, page: u32, image: Box<[u8]>) {
        self.remove(page);
        self.entries += 1;
        self.bytes += image.len();
        self.pages.insert(page, (self.entries, image));
        self.order.push_back((page, self.entries));
        self.shrink_to(self.bytes_max);
    }

    /// Drops the oldest pages beyond `bytes`. The newest one stays in any case: SQLite is about to read it.
    pub fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && self.pages.len() > 1
            && let Some((page, entry)) = self.order.pop_front()
        {
            if self.pages.get(&page).is_some_and(|(current, _)| *current == entry) {
                self.remove(page);
            }
        }
        if self.order.len() > 2 * self.pages.len() + 64 {
            let pages = &self.pages;
            self.order.retain(|(page, entry)| pages.get(page).is_some_and(|(current, _)| current == entry));
        }
    }

    /// Lets `update` change the image of a page. The page leaves if that returns false.
    pub fn update(&mut self, page: u32, update: impl FnOnce(&mut [u8]) -> bool) {
        if self.pages.get_mut(&page).is_some_and(|(_, image)| !update(image)) {
            self.remove(page);
        }
    }

    pub fn remove(&mut self, page: u32) {
        if let Some((_, image)) = self.pages.remove(&page) {
            self.bytes -= image.len();
        }
    }

    /// Drops pages behind the end of the database.
    pub fn truncate(&mut self, n_pages: u32) {
        let gone: Vec<u32> = self.pages.keys().copied().filter(|page| *page > n_pages).collect();
        gone.into_iter().for_each(|page| self.remove(page));
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::Cache;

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
        assert_eq!((cache.get(1), cache.get(2), cache.get(20)), (Some(&*image(2)), None, Some(&*image(1))));
        for _ in 0..10_000 {
            cache.insert(1, image(3));
        }
        assert!(cache.order.len() < 100);
        cache.truncate(19);
        assert_eq!((cache.get(20), cache.bytes()), (None, 900));
        let mut tiny = Cache::new(10);
        tiny.insert(1, image(1));
        assert!(tiny.get(1).is_some());
    }
}
