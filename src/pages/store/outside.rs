//! Readers outside the node's process, which read the page file by addresses that they were given.
//!
//! They have no guard for those slots, so they are told before any slot is used again. They can also ask for the pages of
//! a database to be written to the file although they fit in the memory budget.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use crate::base::{bytes_of_slots, lock};
use crate::pages::Database;

/// Fewer pages than this, 4 MiB, are not written on request: they fit a reader's own cache.
const PAGES_MIN: usize = 1024;

/// Pages are written on request only if the disk has this much space, and four times their size. The log and snapshots
/// come first.
const FREE_BYTES_MIN: u64 = 256 << 20;

type Listener = Box<dyn Fn() + Send>;

#[derive(Default)]
pub(super) struct OutsideReaders {
    listener: Mutex<Option<Listener>>,
    /// The databases whose eviction was requested, each at most once.
    wanted: Mutex<Vec<Weak<Database>>>,
}

impl OutsideReaders {
    pub(super) fn set_listener(&self, listener: Listener) {
        *lock(&self.listener) = Some(listener);
    }

    pub(super) fn note_freed(&self) {
        if let Some(listener) = &*lock(&self.listener) {
            listener();
        }
    }

    pub(super) fn note_wanted(&self, database: &Weak<Database>) {
        let mut wanted = lock(&self.wanted);
        if !wanted.iter().any(|known| known.ptr_eq(database)) {
            wanted.push(Weak::clone(database));
        }
    }

    /// The databases that were asked for since the last call.
    pub(super) fn take_wanted(&self) -> Vec<Arc<Database>> {
        let wanted = std::mem::take(&mut *lock(&self.wanted));
        wanted.iter().filter_map(Weak::upgrade).collect()
    }
}

/// Whether a request to evict this many pages should be granted, given the disk's free space.
pub(super) fn is_worth_writing(pages: usize, free_bytes: Option<u64>) -> bool {
    pages >= PAGES_MIN && free_bytes.is_none_or(|free| free >= FREE_BYTES_MIN + 4 * bytes_of_slots(pages))
}

impl fmt::Debug for OutsideReaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutsideReaders").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::is_worth_writing;

    #[test]
    fn a_request_writes_neither_a_few_pages_nor_to_a_disk_with_little_room() {
        assert!(is_worth_writing(1024, None) && is_worth_writing(25_600, Some(656 << 20)));
        assert!(!is_worth_writing(1023, None) && !is_worth_writing(25_600, Some(655 << 20)));
    }
}
