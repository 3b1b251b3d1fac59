//! Slots: all that local readers hold of a node, where the node can take it back.
//!
//! Each reader has a mutex of its own, which it never holds while it reads pages or waits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::base::lock;
use crate::pages::{Database, Pin, Pinned, View, WriterId};
use crate::runtime::os::threads;

pub(super) type Slot = Mutex<Option<OpenDatabase>>;

/// A reader's database. Its pin keeps the last version between transactions too, but has no number then.
pub(super) struct OpenDatabase {
    pub(super) database: Arc<Database>,
    pinned: Pinned,
}

impl OpenDatabase {
    pub(super) fn new(database: Arc<Database>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(WriterId::FIRST_LOCAL.0);
        Self { pinned: database.note_pins_of(WriterId(NEXT.fetch_add(1, Ordering::Relaxed))), database }
    }

    pub(super) fn pin(&self) -> &Pin {
        self.pinned.pin()
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        self.database.forget_pins_of(&self.pinned);
    }
}

#[derive(Default)]
pub(super) struct Slots(Mutex<Vec<Weak<Slot>>>);

impl Slots {
    pub(super) fn add(&self) -> Arc<Slot> {
        let slot = Arc::default();
        lock(&self.0).push(Arc::downgrade(&slot));
        slot
    }

    /// Drops the versions of readers that are between transactions.
    pub(super) fn release_idle(&self) {
        let mut large = Vec::new();
        for slot in self.list() {
            if let Ok(Some(open)) = slot.try_lock().as_deref()
                && open.pin().seq().is_none()
                && open.pin().kept().is_some()
            {
                let garbage = open.pin().release(&open.database.pin(View::Committed));
                large.extend(garbage.is_large().then_some(garbage));
            }
        }
        if !large.is_empty() {
            threads::drop_aside(large);
        }
    }

    /// Ends all transactions too.
    pub(super) fn revoke_all(&self) {
        self.list().iter().for_each(|slot| *lock(slot) = None);
    }

    fn list(&self) -> Vec<Arc<Slot>> {
        let mut slots = lock(&self.0);
        slots.retain(|slot| slot.strong_count() > 0);
        slots.iter().filter_map(Weak::upgrade).collect()
    }
}
