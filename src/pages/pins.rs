//! Pins: which connection has pinned which version, and how much memory that keeps.
//!
//! A pinned version keeps the pages that later versions replaced. Each connection records its pin in a [`Pin`] of its
//! own, without a contended lock. Queries read all of them.
//!
//! For a client that runs SQLite itself, the `Pin` also *keeps* the version. So the node can replace or release it
//! between two requests, without running anything on the client's connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use super::garbage::LARGE_PAGES;
use super::store::StoreAccess;
use super::{Garbage, Version, WriterId};
use crate::base::{VersionSeq, lock};

const NONE: u64 = u64::MAX;

/// The record of which version one connection has pinned.
#[derive(Debug)]
pub struct Pin {
    who: WriterId,
    seq: AtomicU64,
    /// The number of pins so far, which distinguishes two pins of the same version.
    times: AtomicU64,
    /// Does not keep the version alive: the connection does.
    version: Mutex<Weak<Version>>,
    /// The same version, where the connection does not hold it itself.
    kept: Mutex<Option<Arc<Version>>>,
}

/// What a kept version costs in addition to the committed one, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinCost {
    pub memory: u64,
    /// Slots of the page file, of any database, that are not free because of this version and later superseded ones.
    pub file: u64,
}

impl Pin {
    /// Records that the connection has pinned this version.
    pub fn set(&self, version: &Arc<Version>) {
        self.set_rest(version);
        self.times.fetch_add(1, Ordering::Relaxed);
        self.set_seq(Some(version.seq()));
    }

    /// Replaces the pinned version by what remains of it after the connection has dropped the pages that it has read
    /// ([`Version::pass`]).
    pub fn set_rest(&self, version: &Arc<Version>) {
        *lock(&self.version) = Arc::downgrade(version);
    }

    /// Changes the sequence number of the pinned version, but not its pages. `None` means that nothing is pinned.
    pub fn set_seq(&self, seq: Option<VersionSeq>) {
        self.seq.store(seq.map_or(NONE, |seq| seq.0), Ordering::Release);
    }

    /// The sequence number of the pinned version, if there is one.
    pub fn seq(&self) -> Option<VersionSeq> {
        Some(self.seq.load(Ordering::Acquire)).filter(|seq| *seq != NONE).map(VersionSeq)
    }

    /// Keeps the pinned version alive for the connection. `None` releases it.
    pub fn keep(&self, version: Option<Arc<Version>>) {
        let _before = std::mem::replace(&mut *lock(&self.kept), version);
    }

    /// The version that is held for the connection, unless it was released.
    pub fn kept(&self) -> Option<Arc<Version>> {
        lock(&self.kept).clone()
    }

    /// Unpins the kept version. No request may run on the connection.
    pub fn release(&self, committed: &Version) -> Garbage {
        let Some(version) = lock(&self.kept).take() else { return Garbage::default() };
        self.set_seq(None);
        garbage(version, committed)
    }

    /// Takes version `seq` away from a reader that may be running. `None` if it has another one by now.
    pub fn revoke(&self, seq: VersionSeq) -> Option<Garbage> {
        lock(&self.kept).take_if(|kept| kept.seq() == seq).map(Garbage::of_reader)
    }

    /// Replaces the kept version with `committed`, if both have the same number and so the same content. The old copy
    /// holds pages that were evicted since, and slots that other databases have given up. No request may run on the
    /// connection.
    pub fn refresh(&self, committed: &Arc<Version>) -> Garbage {
        let mut kept = lock(&self.kept);
        let Some(old) = kept.take_if(|kept| kept.seq() == committed.seq()) else { return Garbage::default() };
        *kept = Some(Arc::clone(committed));
        self.set_rest(committed);
        garbage(old, committed)
    }

    /// The cost of the kept version. Memory is counted only a little beyond `limit`.
    pub fn cost(&self, committed: &Version, limit: u64) -> PinCost {
        let Some(version) = self.kept() else { return PinCost::default() };
        let page_bytes = u64::from(version.page_size());
        let pages = usize::try_from(limit / page_bytes).unwrap_or(usize::MAX).saturating_add(1);
        PinCost {
            memory: version.tree.count_unshared(&committed.tree, pages) as u64 * page_bytes,
            file: version.access.as_deref().map_or(0, StoreAccess::kept_bytes),
        }
    }

    /// The version, unless the connection is just changing it.
    pub fn version(&self) -> Option<Arc<Version>> {
        let seq = self.seq()?;
        lock(&self.version).upgrade().filter(|version| version.seq() == seq)
    }
}

fn garbage(version: Arc<Version>, committed: &Version) -> Garbage {
    let pages = version.tree.count_unshared(&committed.tree, LARGE_PAGES + 1);
    Garbage { versions: vec![version], records: Vec::new(), staged: Vec::new(), pages }
}

/// The pins of all connections to one database.
#[derive(Debug, Default)]
pub(super) struct Pins(Mutex<Places>);

#[derive(Debug, Default)]
struct Places {
    next: u64,
    all: BTreeMap<(WriterId, u64), Weak<Pin>>,
}

/// A connection's registration among the pins of its database. It ends when this is dropped.
#[derive(Debug)]
pub struct Pinned {
    pin: Arc<Pin>,
    key: (WriterId, u64),
}

impl Pinned {
    /// The connection's pin.
    pub fn pin(&self) -> &Pin {
        &self.pin
    }
}

impl Pins {
    pub(super) fn add(&self, who: WriterId) -> Pinned {
        let seq = AtomicU64::new(NONE);
        let times = AtomicU64::new(0);
        let pin = Arc::new(Pin { who, seq, times, version: Mutex::new(Weak::new()), kept: Mutex::new(None) });
        let mut places = lock(&self.0);
        let key = (who, places.next);
        places.next += 1;
        places.all.insert(key, Arc::downgrade(&pin));
        Pinned { pin, key }
    }

    pub(super) fn remove(&self, pinned: &Pinned) {
        let mut places = lock(&self.0);
        places.all.remove(&pinned.key);
        if places.all.is_empty() {
            // An empty `BTreeMap` keeps one node allocated, so replace it.
            places.all = BTreeMap::new();
        }
    }

    /// The connection's pin that keeps a version alive, if it has one.
    pub(super) fn keeping(&self, who: WriterId) -> Option<Arc<Pin>> {
        let places = lock(&self.0);
        let mut own = places.all.range((who, 0)..=(who, u64::MAX)).filter_map(|(_, pin)| pin.upgrade());
        own.find(|pin| lock(&pin.kept).is_some())
    }

    fn list(&self) -> Vec<Arc<Pin>> {
        lock(&self.0).all.values().filter_map(Weak::upgrade).collect()
    }

    /// All connections with a pin, the version of each, and the number of the pin.
    pub(super) fn seqs(&self) -> Vec<(WriterId, VersionSeq, u64)> {
        let found = |pin: &Arc<Pin>| Some((pin.who, pin.seq()?, pin.times.load(Ordering::Relaxed)));
        self.list().iter().filter_map(found).collect()
    }

    /// All pinned versions, each with its connection.
    pub(super) fn versions(&self) -> impl Iterator<Item = (WriterId, Arc<Version>)> {
        self.list().into_iter().filter_map(|pin| Some((pin.who, pin.version()?)))
    }

    /// For each pin of a version older than `committed`: the number of pages that it and all newer pins keep
    /// in memory. Newest first; beyond `limit` the count is not exact. Only pins for which `counts` holds are looked at.
    pub(super) fn held(
        &self,
        committed: &Arc<Version>,
        limit: usize,
        counts: &dyn Fn(WriterId, VersionSeq) -> bool,
    ) -> Vec<(WriterId, VersionSeq, usize)> {
        let mut old: Vec<(WriterId, Arc<Version>)> = self
            .versions()
            .filter(|(who, version)| version.seq() < committed.seq() && counts(*who, version.seq()))
            .collect();
        old.sort_by_key(|(who, version)| (std::cmp::Reverse(version.seq()), *who));
        let mut newer = committed.tree.clone();
        let mut pages = 0_usize;
        let mut held = Vec::with_capacity(old.len());
        for (who, version) in &old {
            if pages <= limit {
                pages += version.tree.count_unshared(&newer, limit.saturating_sub(pages).saturating_add(1));
            }
            // This reader may have dropped pages that an older pin shares with newer versions, so fill those in. Pages
            // that it took out of order are charged to the older pin, although a newer one may have them too.
            newer = version.tree.with_front_of(&newer);
            held.push((*who, version.seq(), pages));
        }
        held
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::super::tree::Tree;
    use super::super::{Page, Version, WriterId};
    use super::{Pinned, Pins};
    use crate::base::{PageNo, Prng, VersionSeq};

    /// The images in pinned versions that the committed one does not have, each counted at its newest pin.
    fn kept(readers: &[(Pinned, Arc<Version>)], committed: &Version) -> Vec<(WriterId, VersionSeq, usize)> {
        let mut old: Vec<_> = readers.iter().filter(|(_, version)| version.seq < committed.seq).collect();
        old.sort_by_key(|(place, version)| (std::cmp::Reverse(version.seq), place.pin.who));
        let mut images = BTreeSet::new();
        let count = |(place, version): &(Pinned, Arc<Version>)| {
            let found = version.pages().filter_map(|(no, page)| Some((no, page?)));
            let replaced =
                found.filter(|(no, page)| committed.held(*no).is_none_or(|now| !now.is_same(page)));
            images.extend(replaced.map(|(_, page)| page.as_slice().as_ptr()));
            (place.pin.who, version.seq, images.len())
        };
        old.into_iter().map(count).collect()
    }

    #[test]
    fn each_image_counts_once_also_where_readers_have_passed_it() {
        for seed in 0..20 {
            let mut prng = Prng::new(seed);
            let mut below = |max: u32| u32::try_from(prng.below(u64::from(max))).unwrap();
            let pins = Pins::default();
            let mut readers = Vec::new();
            let tree = Tree::new();
            let mut committed = Arc::new(Version {
                seq: VersionSeq(0),
                n_pages: 0,
                page_size: 8,
                counter: 0,
                changes: false,
                tree,
                access: None,
            });
            for step in 1..=20 {
                let n_pages = [60, 200, 200, 5000][below(4) as usize] + below(100);
                let changed = (1..=n_pages).filter(|no| *no > committed.n_pages || below(20) == 0);
                let pages: Vec<_> = changed.map(|no| (PageNo(no), Page::from_slice(&[1; 8]))).collect();
                let next = Arc::make_mut(&mut committed);
                next.advance(&pages, n_pages);
                next.seq = VersionSeq(step);
                if below(2) == 0 {
                    let place = pins.add(WriterId(below(10).into()));
                    place.pin().set(&committed);
                    readers.push((place, Arc::clone(&committed)));
                }
                for (place, version) in &mut readers {
                    let end = below(version.n_pages * 2);
                    let rest = Arc::make_mut(version);
                    (1..=end.min(rest.n_pages)).for_each(|no| rest.pass(PageNo(no)));
                    place.pin().set_rest(version);
                }
                assert_eq!(
                    pins.held(&committed, usize::MAX, &|_, _| true),
                    kept(&readers, &committed),
                    "{seed}, {step}"
                );
            }
        }
    }
}
