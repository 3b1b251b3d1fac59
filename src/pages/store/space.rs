//! Free space of the page file: which slots may be written.
//!
//! There is no free list, and nothing is noted when a page is replaced. Everything that may read slots has a
//! [`SlotGuard`], and each guard has a set of slots. A slot is free if it is in the set of no guard that still exists.
//!
//! * All versions between two sweeps share a guard. Its set is what the databases and retained sets referred to at the
//!   first sweep, and what was written or reserved until the second. So an old reader keeps the slots of its own time,
//!   however much is written later.
//! * A retained set has a guard of its own.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use super::PageIo;
use super::outside::OutsideReaders;
use super::slot_set::SlotSet;
use crate::base::BrokenInvariant;

/// The most slots in one hole, 64 MiB. Reads of the file may block while a hole is punched.
const HOLE_SLOTS_MAX: u64 = 16_384;

/// Keeps a set of slots from being written until it is dropped.
#[derive(Debug)]
pub(super) struct SlotGuard {
    /// For the guard of old versions: the number of slots that they and later superseded versions keep from being
    /// freed.
    pub(super) kept: AtomicUsize,
    file: Arc<dyn PageIo>,
}

impl SlotGuard {
    pub(super) fn new(file: &Arc<dyn PageIo>) -> Arc<Self> {
        Arc::new(Self { kept: AtomicUsize::new(0), file: Arc::clone(file) })
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.file.request_spill();
    }
}

/// The usage of the page file, in slots.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) on_disk: usize,
    /// The allocated slots that may be written again.
    pub(super) free: usize,
}

#[derive(Debug)]
pub(super) struct FreeSpace {
    /// The union of `current`, `old` and `retained`.
    taken: SlotSet,
    /// No slot before this one is free.
    next: u32,
    /// No slot before this one is both free and allocated on disk.
    next_on_disk: u32,
    /// The set of the versions since the last sweep. It includes those of all retained sets.
    current: SlotSet,
    /// The guards of versions from before the last sweep, with their slots, oldest first.
    old: Vec<(Weak<SlotGuard>, SlotSet)>,
    retained: Vec<(Weak<SlotGuard>, SlotSet)>,
    /// The slots for which disk space is allocated.
    on_disk: SlotSet,
    /// Slots that were taken since the last sweep.
    taken_since: usize,
}

impl Default for FreeSpace {
    fn default() -> Self {
        Self {
            taken: header(),
            next: 0,
            next_on_disk: 0,
            current: header(),
            old: Vec::new(),
            retained: Vec::new(),
            on_disk: header(),
            taken_since: 0,
        }
    }
}

/// The slot of the file's header.
fn header() -> SlotSet {
    SlotSet::from_iter([0])
}

impl FreeSpace {
    /// Takes the lowest free slot that is already allocated on disk, else the lowest free one. `None` if all are taken.
    pub(super) fn take(&mut self) -> Result<Option<u32>, BrokenInvariant> {
        let on_disk = self.taken.first_missing(self.next_on_disk, Some(&self.on_disk));
        self.next_on_disk = on_disk.unwrap_or(u32::MAX);
        let lowest = || self.taken.first_missing(self.next, None).inspect(|slot| self.next = *slot);
        let Some(slot) = on_disk.or_else(lowest) else { return Ok(None) };
        if self.current.contains(slot) || self.old.iter().any(|(_, slots)| slots.contains(slot)) {
            let invariant = "no slot is reused while a version or page table may refer to it";
            return Err(BrokenInvariant::new(invariant, "a free slot", format_args!("slot {slot} in use")));
        }
        self.taken.insert(slot);
        self.current.insert(slot);
        self.taken_since += 1;
        Ok(Some(slot))
    }

    /// Takes all slots for free, although versions refer to them.
    #[cfg(test)]
    pub(super) fn spoil(&mut self) {
        self.taken = header();
        self.next_on_disk = 0;
    }

    /// Records whether this slot is allocated on disk, after a write to it has succeeded or failed.
    pub(super) fn note_written(&mut self, slot: u32, is_allocated: bool) {
        if is_allocated { self.on_disk.insert(slot) } else { self.on_disk.remove(slot) }
    }

    /// Frees a slot that was just taken, and is not used after all.
    pub(super) fn put_back(&mut self, slot: u32) {
        self.taken.remove(slot);
        self.current.remove(slot);
        self.next = self.next.min(slot);
        self.next_on_disk = self.next_on_disk.min(slot);
        self.taken_since = self.taken_since.saturating_sub(1);
    }

    /// Adds slots to a retained set.
    pub(super) fn reserve(&mut self, guard: &Arc<SlotGuard>, slots: &SlotSet) {
        [&mut self.taken, &mut self.current, &mut self.on_disk]
            .into_iter()
            .for_each(|set| set.insert_all(slots));
        self.retained.push((Arc::downgrade(guard), slots.clone()));
    }

    /// Adds a slot that was just taken to a retained set.
    pub(super) fn reserve_taken(&mut self, guard: &Arc<SlotGuard>, slot: u32) {
        match self.retained.iter_mut().find(|(known, _)| known.as_ptr() == Arc::as_ptr(guard)) {
            Some((_, slots)) => slots.insert(slot),
            None => self.reserve(guard, &SlotSet::from_iter([slot])),
        }
    }

    /// Whether a sweep is worth its time, which grows with the databases: a retained set has ended, or many slots
    /// were taken since the last one.
    pub(super) fn is_sweep_due(&self) -> bool {
        self.retained.iter().any(|(guard, _)| guard.strong_count() == 0)
            || self.taken_since > self.current.len() / 16
    }

    /// Begins a sweep: returns the slots of all retained sets.
    pub(super) fn begin_sweep(&mut self) -> SlotSet {
        self.retained.retain(|(guard, _)| guard.strong_count() > 0);
        let mut all = header();
        self.retained.iter().for_each(|(_, slots)| all.insert_all(slots));
        all
    }

    /// Ends a sweep. `named` has the slots of the retained sets and of the current versions. `before` is the guard of
    /// the earlier versions.
    pub(super) fn end_sweep(&mut self, named: SlotSet, before: Weak<SlotGuard>) {
        self.old.push((before, std::mem::replace(&mut self.current, named)));
        self.taken_since = 0;
    }

    /// Frees the slots of old versions that are gone. If there are any, `outside` is told.
    pub(super) fn reclaim(&mut self, outside: &OutsideReaders) {
        if self.old.is_empty() {
            return;
        }
        let taken_before = self.taken.len();
        self.old.retain(|(guard, _)| guard.strong_count() > 0);
        self.taken.clone_from(&self.current);
        let needed = self.taken.len();
        for (guard, slots) in self.old.iter().rev() {
            self.taken.insert_all(slots);
            if let Some(guard) = guard.upgrade() {
                guard.kept.store(self.taken.len() - needed, Ordering::Relaxed);
            }
        }
        self.next = 0;
        self.next_on_disk = 0;
        if self.taken.len() != taken_before {
            outside.note_freed();
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let on_disk = self.on_disk.len();
        Usage { on_disk, free: on_disk.saturating_sub(self.taken.len()) }
    }

    /// Takes the ranges of free slots whose disk space should be returned to the file system. There are none unless
    /// more slots are free than will soon be reused: an eighth of the file, and at least `spare_min`.
    pub(super) fn take_holes(&mut self, spare_min: usize) -> Vec<Range<u64>> {
        let Usage { on_disk, free } = self.usage();
        match free > spare_min.max(on_disk / 8) {
            true => self.on_disk.remove_groups_without(&self.taken, HOLE_SLOTS_MAX),
            false => Vec::new(),
        }
    }

    /// Like [`Self::take_holes`], but takes every free slot.
    pub(super) fn take_all_holes(&mut self) -> Vec<Range<u64>> {
        self.on_disk.remove_all_but(&self.taken, HOLE_SLOTS_MAX)
    }

    /// The number of slots that the file must be long enough for.
    pub(super) fn end(&self) -> u64 {
        self.on_disk.end()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use super::{FreeSpace, OutsideReaders, PageIo, SlotGuard};
    use crate::pages::MemoryFile;

    fn guard() -> Arc<SlotGuard> {
        SlotGuard::new(&(Arc::new(MemoryFile::default()) as Arc<dyn PageIo>))
    }

    fn take(space: &mut FreeSpace, count: usize) -> Vec<u32> {
        (0..count)
            .map(|_| space.take().unwrap().inspect(|slot| space.note_written(*slot, true)).unwrap())
            .collect()
    }

    /// Returns the guard of the versions before.
    fn sweep(space: &mut FreeSpace, named: impl IntoIterator<Item = u32>) -> Arc<SlotGuard> {
        let mut all = space.begin_sweep();
        let before = guard();
        all.insert_all(&named.into_iter().collect());
        space.end_sweep(all, Arc::downgrade(&before));
        before
    }

    #[test]
    fn slots_are_taken_in_order_and_first_where_they_are_free() {
        let mut space = FreeSpace::default();
        assert_eq!(take(&mut space, 200), (1..=200).collect::<Vec<_>>());
        [70, 5, 130].into_iter().for_each(|slot| space.put_back(slot));
        assert_eq!(take(&mut space, 5), [5, 70, 130, 201, 202]);
        assert_eq!(space.end(), 203);
    }

    #[test]
    fn an_old_reader_keeps_the_slots_of_its_own_time_and_no_later_ones() {
        let mut space = FreeSpace::default();
        take(&mut space, 4);
        let reader = sweep(&mut space, [1, 2]);
        for _ in 0..3 {
            assert_eq!(take(&mut space, 2), [5, 6]);
            sweep(&mut space, [1]);
            space.reclaim(&OutsideReaders::default());
        }
        assert_eq!(reader.kept.load(Ordering::Relaxed), 3);
        drop(reader);
        space.reclaim(&OutsideReaders::default());
        assert_eq!(take(&mut space, 4), [2, 3, 4, 5]);
    }

    #[test]
    fn the_databases_are_looked_through_when_much_was_written_or_a_retained_set_has_ended() {
        let mut space = FreeSpace::default();
        let retained = guard();
        space.reserve(&retained, &(1..=800).collect());
        take(&mut space, 50);
        assert!(!space.is_sweep_due());
        take(&mut space, 10);
        assert!(space.is_sweep_due());
        sweep(&mut space, []);
        assert!(!space.is_sweep_due());
        drop(retained);
        assert!(space.is_sweep_due());
    }

    #[test]
    fn room_goes_back_where_much_is_free_side_by_side() {
        let mut space = FreeSpace::default();
        take(&mut space, 1000);
        sweep(&mut space, [3, 400]);
        space.reclaim(&OutsideReaders::default());
        assert_eq!(space.take_holes(1000), []);
        assert_eq!((space.take_holes(10), space.end()), (vec![64..384, 448..1024], 448));
        assert_eq!((space.take_holes(10), space.usage().on_disk), (vec![], 128));
        let next = take(&mut space, 126);
        assert_eq!((next[62], next[125]), (384, 64), "holes come last: a full disk has no room for them");
    }
}
