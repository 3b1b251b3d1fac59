//! The cached page images of a whole process, up to a limit in bytes. Identical images are stored once, so
//! connections to one database share memory. The oldest are evicted first, whichever connection cached them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use twox_hash::XxHash3_64;

use crate::base::process;

#[derive(Debug)]
pub struct Image {
    bytes: Box<[u8]>,
    hash: u64,
    number: u64,
}

impl Image {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug, Default)]
struct Images {
    /// By their numbers, oldest first. Each cache that has an image holds a weak reference to it.
    all: BTreeMap<u64, Arc<Image>>,
    numbers: HashMap<u64, u64>,
    last_number: u64,
    bytes: usize,
}

impl Images {
    fn remove(&mut self, number: u64) {
        if let Some(image) = self.all.remove(&number) {
            self.bytes -= image.bytes.len();
            self.numbers.remove(&image.hash);
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some((&oldest, _)) = self.all.first_key_value()
        {
            self.remove(oldest);
        }
    }
}

#[derive(Debug)]
pub struct Pool {
    images: Mutex<Images>,
    bytes_max: usize,
    fork_generation: Option<u64>,
    /// A forked child uses this pool instead, since a thread of its parent may have held the mutex.
    next: OnceLock<Box<Pool>>,
}

impl Pool {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            images: Mutex::default(),
            bytes_max,
            fork_generation: process::fork_generation(),
            next: OnceLock::new(),
        }
    }

    fn images(&self) -> MutexGuard<'_, Images> {
        if self.fork_generation != process::fork_generation() {
            return self.next.get_or_init(|| Box::new(Self::new(self.bytes_max))).images();
        }
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the image, and the reference for [`Self::release`].
    pub fn add(&self, bytes: Box<[u8]>) -> (Arc<Image>, Weak<Image>) {
        let hash = XxHash3_64::oneshot(&bytes);
        let mut images = self.images();
        let known = images.numbers.get(&hash).and_then(|number| images.all.get(number));
        let image = known.filter(|it| it.bytes == bytes).cloned().unwrap_or_else(|| {
            let image = Arc::new(Image { bytes, hash, number: images.last_number + 1 });
            images.last_number = image.number;
            images.bytes += image.bytes.len();
            images.numbers.insert(hash, image.number);
            images.all.insert(image.number, Arc::clone(&image));
            images.shrink_to(self.bytes_max);
            image
        });
        (Arc::clone(&image), Arc::downgrade(&image))
    }

    /// Drops one cache's reference, and frees the image if no other cache uses it.
    pub fn release(&self, reference: Weak<Image>) {
        let Some(image) = reference.upgrade() else { return };
        drop(reference);
        let mut images = self.images();
        if Arc::weak_count(&image) == 0
            && images.all.get(&image.number).is_some_and(|it| Arc::ptr_eq(it, &image))
        {
            images.remove(image.number);
        }
    }

    pub fn clear(&self) {
        self.images().shrink_to(0);
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.images().bytes
    }
}
