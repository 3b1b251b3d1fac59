//! Slots: everything of the node that a local reader holds is in its slot, so that the node can revoke it.
//!
//! Each reader has a mutex of its own, which it never holds while it reads pages or waits.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use dqlite_os::access::replica::PinState;

use crate::base::lock;
use crate::pages::{Database, Garbage, Pin, Pinned, View, WriterId};
use crate::runtime::os::threads;

pub(super) type Slot = Mutex<Option<OpenDatabase>>;

/// A reader's database. Its pin keeps the last version between transactions too, but has no sequence number
/// then.
pub(super) struct OpenDatabase {
    pub(super) database: Arc<Database>,
    pinned: Pinned,
    /// Set for a reader in another process, whose pin always has a sequence number: its shared state, and its
    /// transaction at the last sweep.
    process: Option<(Arc<PinState>, Option<u64>)>,
}

impl OpenDatabase {
    pub(super) fn new(database: Arc<Database>, process: Option<Arc<PinState>>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(WriterId::FIRST_LOCAL.0);
        Self {
            pinned: database.register_pin(WriterId(NEXT.fetch_add(1, Ordering::Relaxed))),
            database,
            process: process.map(|state| (state, None)),
        }
    }

    pub(super) fn pin(&self) -> &Pin {
        self.pinned.pin()
    }

    /// Another process keeps its version until a newer one is committed, so that it needs no message to begin
    /// a transaction.
    fn release_if_idle(&mut self) -> Option<Garbage> {
        let pin = self.pinned.pin();
        let committed = || self.database.pin(View::Committed);
        let Some((state, last)) = &mut self.process else {
            return (pin.seq().is_none() && pin.kept().is_some()).then(|| pin.release(&committed()));
        };
        let Some(kept) = pin.kept() else {
            state.try_take();
            return None;
        };
        // The limits for old readers count from the start of a transaction.
        if std::mem::replace(last, state.transaction()).is_none_or(|before| Some(before) != *last) {
            pin.set(&kept);
        }
        let committed = committed();
        Some(if kept.seq() != committed.seq() && state.try_take() {
            pin.release(&committed)
        } else {
            pin.refresh(&committed)
        })
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        self.database.unregister_pin(&self.pinned);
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
            if let Ok(Some(open)) = slot.try_lock().as_deref_mut() {
                large.extend(open.release_if_idle().filter(Garbage::is_large));
            }
        }
        if !large.is_empty() {
            threads::drop_aside(large);
        }
    }

    /// Drops the versions of all readers, which also ends open transactions.
    pub(super) fn revoke_all(&self) {
        self.list().iter().for_each(|slot| *lock(slot) = None);
    }

    fn list(&self) -> Vec<Arc<Slot>> {
        let mut slots = lock(&self.0);
        slots.retain(|slot| slot.strong_count() > 0);
        slots.iter().filter_map(Weak::upgrade).collect()
    }
}
