//! Page tree: a radix tree from page numbers to pages, with shared nodes that are copied on write.
//!
//! A node that only this tree reaches is changed in place; a shared one is copied first. So a tree that was
//! cloned is a frozen state, and cloning costs one reference.
//!
//! A page is held in memory, or evicted to the page file; then the tree has its address there. Each node knows
//! which of its children may lead to pages in memory, so that these are found without a look at the others.

mod digest;
mod evict;
mod overlay;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Page, StoredPage, btree};
use crate::base::{PageAddress, PageNo};
use digest::{LeafSums, Sum};
pub(super) use evict::Written;

const BITS: u32 = 6;
const FANOUT: usize = 1 << BITS;

/// The content of a page.
#[derive(Clone)]
enum Slot {
    Held(Page),
    /// Without an address the page was never written, and is all zeros.
    Evicted(Option<PageAddress>),
}

// A slot is no larger than an optional page, so a database that is all in memory takes no more for its tree. On 32-bit
// systems an address alone is as large as that.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Slot>() == size_of::<Option<Page>>());

impl Slot {
    const EMPTY: Self = Self::Evicted(None);

    fn held(&self) -> Option<&Page> {
        match self {
            Self::Held(page) => Some(page),
            Self::Evicted(_) => None,
        }
    }
}

/// A page that was written, in memory or in the page file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Found<'a> {
    Held(&'a Page),
    Evicted(PageAddress),
}

impl From<Found<'_>> for StoredPage {
    fn from(page: Found<'_>) -> Self {
        match page {
            Found::Held(page) => Self::Held(page.clone()),
            Found::Evicted(address) => Self::Evicted(address),
        }
    }
}

#[derive(Clone)]
#[expect(
    clippy::large_enum_variant,
    reason = "nodes live behind an Arc each; half a KiB of slack per inner node"
)]
enum Node {
    Inner(Inner),
    Leaf(Leaf),
}

#[derive(Clone)]
struct Inner {
    children: [Option<Arc<Node>>; FANOUT],
    /// A bit for each child below which pages may be in memory. If the bit is clear, there are none.
    holding: u64,
    sum: Sum,
}

/// Neighbouring pages.
pub(super) struct Leaf {
    slots: [Slot; FANOUT],
    /// A bit for each page that is in memory.
    holding: u64,
    /// A bit for each page that was checked and may be lent. It is not synchronised: a thread that does not
    /// see a bit checks the page again.
    lendable: AtomicU64,
    sums: LeafSums,
}

impl Clone for Leaf {
    fn clone(&self) -> Self {
        let lendable = AtomicU64::new(self.lendable.load(Ordering::Relaxed));
        Self { slots: self.slots.clone(), holding: self.holding, lendable, sums: self.sums.clone() }
    }
}

impl Leaf {
    pub(super) fn get(&self, at: usize) -> Option<Found<'_>> {
        match self.slots.get(at)? {
            Slot::Held(page) => Some(Found::Held(page)),
            Slot::Evicted(address) => address.map(Found::Evicted),
        }
    }

    fn put(&mut self, at: usize, slot: Slot) {
        if let Some(place) = self.slots.get_mut(at) {
            self.holding = self.holding & !(1 << at) | u64::from(slot.held().is_some()) << at;
            *self.lendable.get_mut() &= !(1 << at);
            self.sums.forget(at);
            *place = slot;
        }
    }

    /// Whether SQLite reads nothing past the end of `page`, which is the one at `at`. That is checked once for each
    /// image.
    pub(super) fn may_lend(&self, at: usize, page: &Page) -> bool {
        if self.lendable.load(Ordering::Relaxed) & 1 << at == 0 {
            if !btree::ends_within(page.as_slice()) {
                return false;
            }
            self.lendable.fetch_or(1 << at, Ordering::Relaxed);
        }
        true
    }
}

impl Node {
    fn empty(level: u32) -> Self {
        match level {
            0 => Self::Leaf(Leaf {
                slots: [const { Slot::EMPTY }; FANOUT],
                holding: 0,
                lendable: AtomicU64::new(0),
                sums: LeafSums::default(),
            }),
            _ => Self::Inner(Inner { children: [const { None }; FANOUT], holding: 0, sum: Sum::default() }),
        }
    }

    fn holding(&self) -> u64 {
        match self {
            Self::Inner(inner) => inner.holding,
            Self::Leaf(leaf) => leaf.holding,
        }
    }
}

/// The pages of one version.
#[derive(Clone)]
pub(super) struct Tree {
    /// The level of the root; leaves are at level 0.
    level: u32,
    root: Arc<Node>,
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { level: 0, root: Arc::new(Node::empty(0)) }
    }

    /// The page, unless it was never written.
    pub(super) fn get(&self, no: PageNo) -> Option<Found<'_>> {
        let (leaf, at) = self.find(no)?;
        leaf.get(at)
    }

    /// The page, if it is in memory.
    pub(super) fn held(&self, no: PageNo) -> Option<&Page> {
        let (leaf, at) = self.find(no)?;
        leaf.slots.get(at)?.held()
    }

    /// The leaf for the page, and the page's position in it.
    pub(super) fn find(&self, no: PageNo) -> Option<(&Leaf, usize)> {
        let key = no.0.checked_sub(1)?;
        if u64::from(key) >= width(self.level + 1) {
            return None;
        }
        let mut node = &self.root;
        let mut level = self.level;
        loop {
            match &**node {
                Node::Leaf(leaf) => return Some((leaf, slot(key, 0))),
                Node::Inner(inner) => node = inner.children.get(slot(key, level))?.as_ref()?,
            }
            level = level.saturating_sub(1);
        }
    }

    pub(super) fn set(&mut self, no: PageNo, page: Page) {
        self.put(no, Slot::Held(page));
    }

    /// Like [`Self::set`], for a page that may be in the page file.
    pub(super) fn set_stored(&mut self, no: PageNo, page: StoredPage) {
        match page {
            StoredPage::Held(page) => self.set(no, page),
            StoredPage::Evicted(address) => self.put(no, Slot::Evicted(Some(address))),
        }
    }

    fn put(&mut self, no: PageNo, slot: Slot) {
        let Some(key) = no.0.checked_sub(1) else { return };
        while u64::from(key) >= width(self.level + 1) {
            self.raise();
        }
        insert(&mut self.root, self.level, key, slot);
    }

    /// Removes the page and returns it, if it is in memory.
    pub(super) fn remove(&mut self, no: PageNo) -> Option<Page> {
        let page = self.held(no)?.clone();
        insert(&mut self.root, self.level, no.0.checked_sub(1)?, Slot::EMPTY);
        Some(page)
    }

    /// Adds a level above the root.
    fn raise(&mut self) {
        let below = std::mem::replace(&mut self.root, Arc::new(Node::empty(self.level + 1)));
        self.level += 1;
        if let Node::Inner(inner) = Arc::make_mut(&mut self.root) {
            inner.holding = u64::from(below.holding() != 0);
            inner.children[0] = Some(below);
        }
    }

    /// Removes every page above `n_pages`.
    pub(super) fn truncate(&mut self, n_pages: u32) {
        cut(&mut self.root, self.level, u64::from(n_pages));
        while self.level > 0 && u64::from(n_pages) <= width(self.level) {
            let first = match &*self.root {
                Node::Inner(inner) => inner.children.first().cloned().flatten(),
                Node::Leaf(_) => None,
            };
            self.level -= 1;
            self.root = first.unwrap_or_else(|| Arc::new(Node::empty(self.level)));
        }
    }

    /// Drops the leaf with this page, if `no` is its last one and the leaves before it were dropped.
    pub(super) fn drop_leaf_ending_at(&mut self, no: PageNo) {
        let Some(key) = no.0.checked_sub(1) else { return };
        let ends = slot(key, 0) == FANOUT - 1;
        if ends && self.level > 0 && u64::from(key) < width(self.level + 1) {
            drop_leaf(&mut self.root, self.level, key);
        }
    }

    /// This tree, with the pages of `other` in the place of leaves that were dropped.
    pub(super) fn with_front_of(&self, other: &Self) -> Self {
        let mut tree = self.clone();
        let mut other = other.clone();
        if tree.get(PageNo(1)).is_none() {
            while tree.level < other.level {
                tree.raise();
            }
            while other.level < tree.level {
                other.raise();
            }
            fill_front(&mut tree.root, &other.root);
        }
        tree
    }

    /// The number of pages in memory that this tree has and `other` does not share, counted until there are
    /// `limit`.
    pub(super) fn count_unshared(&self, other: &Self, limit: usize) -> usize {
        let mut mine = Some(&self.root);
        let mut theirs = Some(&other.root);
        let mut level = self.level;
        // Pages beyond the reach of the lower tree are not shared.
        let mut found = 0;
        while level > other.level {
            found += beyond_first(mine, limit.saturating_sub(found));
            mine = first_child(mine);
            level = level.saturating_sub(1);
        }
        for _ in level..other.level {
            theirs = first_child(theirs);
        }
        found + mine.map_or(0, |node| count_unshared(node, theirs, limit.saturating_sub(found)))
    }

    /// The number of pages in memory.
    pub(super) fn count_held(&self) -> usize {
        count_unshared(&self.root, None, usize::MAX)
    }

    /// How many pages are present.
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        fn of(node: &Node) -> usize {
            match node {
                Node::Leaf(leaf) => (0..FANOUT).filter(|at| leaf.get(*at).is_some()).count(),
                Node::Inner(inner) => inner.children.iter().flatten().map(|child| of(child)).sum(),
            }
        }
        of(&self.root)
    }

    /// Whether both share the same tree, hence the same content.
    #[cfg(test)]
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.root, &other.root)
    }
}

/// The number of keys below one child of a node at `level`.
fn width(level: u32) -> u64 {
    1 << (BITS * level)
}

fn slot(key: u32, level: u32) -> usize {
    (key >> (BITS * level)) as usize % FANOUT
}

fn insert(node: &mut Arc<Node>, level: u32, key: u32, page: Slot) {
    let at = slot(key, level);
    match Arc::make_mut(node) {
        Node::Leaf(leaf) => leaf.put(at, page),
        Node::Inner(inner) => {
            if let Some(child) = inner.children.get_mut(at) {
                inner.holding |= u64::from(page.held().is_some()) << at;
                inner.sum.forget();
                let below = level.saturating_sub(1);
                insert(child.get_or_insert_with(|| Arc::new(Node::empty(below))), below, key, page);
            }
        }
    }
}

fn drop_leaf(node: &mut Arc<Node>, level: u32, key: u32) {
    if let Node::Inner(inner) = Arc::make_mut(node)
        && let Some(place) = inner.children.get_mut(slot(key, level))
    {
        inner.sum.forget();
        match place {
            Some(child) if !(u64::from(key) + 1).is_multiple_of(width(level)) => {
                drop_leaf(child, level - 1, key)
            }
            // Nothing is left below it.
            whole => *whole = None,
        }
    }
}

/// Fills the places before the first child with the children of `other`, on each level.
fn fill_front(node: &mut Arc<Node>, other: &Arc<Node>) {
    let (Node::Inner(inner), Node::Inner(others)) = (Arc::make_mut(node), &**other) else { return };
    inner.holding |= others.holding;
    inner.sum.forget();
    for (child, other) in inner.children.iter_mut().zip(&others.children) {
        match (child, other) {
            (Some(child), Some(other)) => return fill_front(child, other),
            (Some(_), None) => return,
            (dropped, other) => dropped.clone_from(other),
        }
    }
}

fn first_child(node: Option<&Arc<Node>>) -> Option<&Arc<Node>> {
    match &**node? {
        Node::Inner(inner) => inner.children.first()?.as_ref(),
        Node::Leaf(_) => None,
    }
}

/// The pages under all children but the first, until there are `limit`.
fn beyond_first(node: Option<&Arc<Node>>, limit: usize) -> usize {
    let Some(Node::Inner(inner)) = node.map(|node| &**node) else { return 0 };
    let rest = inner.children.iter().skip(1).flatten();
    rest.fold(0, |found, child| found + count_unshared(child, None, limit.saturating_sub(found)))
}

/// The number of pages in memory under `mine` that `theirs` does not share at the same place, counted until there
/// are `limit`.
fn count_unshared(mine: &Arc<Node>, theirs: Option<&Arc<Node>>, limit: usize) -> usize {
    if limit == 0 || theirs.is_some_and(|theirs| Arc::ptr_eq(mine, theirs)) {
        return 0;
    }
    match (&**mine, theirs.map(|node| &**node)) {
        (Node::Leaf(mine), Some(Node::Leaf(theirs))) => {
            let pairs = mine.slots.iter().zip(&theirs.slots);
            let beside = |(mine, other): &(&Slot, &Slot)| {
                mine.held().is_some_and(|page| !other.held().is_some_and(|other| other.is_same(page)))
            };
            pairs.filter(beside).count()
        }
        (Node::Leaf(mine), _) => mine.holding.count_ones() as usize,
        (Node::Inner(inner), theirs) => {
            let mut found = 0;
            for at in bits(inner.holding) {
                let Some(Some(child)) = inner.children.get(at) else { continue };
                let other = match theirs {
                    Some(Node::Inner(others)) => others.children.get(at).and_then(Option::as_ref),
                    _ => None,
                };
                found += count_unshared(child, other, limit.saturating_sub(found));
            }
            found
        }
    }
}

/// The positions of the bits that are set, ascending.
fn bits(mut set: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = set.trailing_zeros();
        set &= set.wrapping_sub(1);
        (at < u64::BITS).then_some(at as usize)
    })
}

/// Keeps the first `keep` keys under `node`.
fn cut(node: &mut Arc<Node>, level: u32, keep: u64) {
    if keep >= width(level + 1) {
        return;
    }
    let starts = (0u64..).map(|at| at * width(level));
    match Arc::make_mut(node) {
        Node::Leaf(leaf) => {
            for (at, _) in (0..FANOUT).zip(starts).filter(|(_, start)| *start >= keep) {
                leaf.put(at, Slot::EMPTY);
            }
        }
        Node::Inner(inner) => {
            inner.sum.forget();
            for (place, start) in inner.children.iter_mut().zip(starts) {
                if start >= keep {
                    *place = None;
                } else if let Some(child) = place {
                    cut(child, level.saturating_sub(1), keep - start);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
