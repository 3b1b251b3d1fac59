//! Eviction: pages leave the tree for the page file, and the tree keeps their addresses.

use std::sync::Arc;

use super::{BITS, Node, Slot, Tree, bits, slot, width};
use crate::base::{PageAddress, PageNo, Part};
use crate::pages::Page;

/// A page of a tree, and where it was written to.
pub(in crate::pages) type Written = (PageNo, Page, PageAddress);

impl Tree {
    /// The pages in memory that follow page `after`, ascending, at most `limit`.
    pub(in crate::pages) fn pages_in_memory(&self, after: PageNo, limit: usize) -> Vec<(PageNo, Page)> {
        let mut found = Vec::new();
        gather(&self.root, self.level, 0, (after.0.into(), limit), &mut found);
        found
    }

    /// Replaces pages by their addresses, unless this tree has another page there. `written` is ascending.
    pub(in crate::pages) fn evict(&mut self, written: &[Written]) {
        let reach = width(self.level + 1);
        let end = written.partition_point(|(no, ..)| u64::from(no.0) <= reach);
        evict(&mut self.root, self.level, written.part(..end));
    }

    /// Calls `note` with the address of each evicted page, except in nodes that the tree `known` shares.
    pub(in crate::pages) fn addresses(&self, known: Option<&Self>, note: &mut impl FnMut(PageAddress)) {
        addresses(&self.root, known.map(|known| &*known.root), note);
    }
}

fn gather(node: &Node, level: u32, first: u64, (from, limit): (u64, usize), found: &mut Vec<(PageNo, Page)>) {
    for at in bits(node.holding()) {
        if found.len() >= limit {
            return;
        }
        let key = first + at as u64 * width(level);
        if key + width(level) <= from {
            continue;
        }
        match node {
            Node::Inner(inner) => {
                if let Some(Some(child)) = inner.children.get(at) {
                    gather(child, level.saturating_sub(1), key, (from, limit), found);
                }
            }
            Node::Leaf(leaf) => {
                let page = leaf.slots.get(at).and_then(Slot::held);
                let no = u32::try_from(key + 1).ok();
                found.extend(no.map(PageNo).zip(page.cloned()));
            }
        }
    }
}

fn evict(node: &mut Arc<Node>, level: u32, written: &[Written]) {
    if written.is_empty() {
        return;
    }

    let key = |(no, ..): &Written| no.0.saturating_sub(1);
    match Arc::make_mut(node) {
        Node::Inner(inner) => {
            for below in
                written.chunk_by(|one, next| key(one) >> (BITS * level) == key(next) >> (BITS * level))
            {
                let at = below.first().map_or(0, |first| slot(key(first), level));
                if let Some(Some(child)) = inner.children.get_mut(at) {
                    evict(child, level.saturating_sub(1), below);
                    inner.holding = inner.holding & !(1 << at) | u64::from(child.holding() != 0) << at;
                }
            }
        }
        Node::Leaf(leaf) => {
            for one in written {
                let at = slot(key(one), 0);
                let (_, page, address) = one;
                // A commit may have replaced the page since it was written. The address would bring the old
                // image back.
                if let Some(found) = leaf.slots.get_mut(at)
                    && found.held().is_some_and(|held| held.is_same(page))
                {
                    // The page stays lendable, since the image is the same. Keep any known checksum, so that a page
                    // which was corrupted in memory does not get a matching one.
                    *found = Slot::Evicted(Some(
                        leaf.sums.known(at).map_or(*address, |sum| address.expecting(sum)),
                    ));
                    leaf.holding &= !(1 << at);
                }
            }
        }
    }
}

fn addresses(node: &Node, known: Option<&Node>, note: &mut impl FnMut(PageAddress)) {
    if known.is_some_and(|known| std::ptr::eq(known, node)) {
        return;
    }
    match node {
        Node::Inner(inner) => {
            for (at, child) in inner.children.iter().enumerate() {
                let known = match known {
                    Some(Node::Inner(known)) => known.children.get(at).and_then(Option::as_deref),
                    _ => None,
                };
                child.iter().for_each(|child| addresses(child, known, note));
            }
        }
        Node::Leaf(leaf) => {
            for slot in &leaf.slots {
                if let Slot::Evicted(Some(address)) = slot {
                    note(*address);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{Found, Tree};
    use super::Written;
    use crate::base::{PageAddress, PageNo, Prng};
    use crate::pages::{Page, StoredPage};

    fn page(value: u32) -> Page {
        Page::from_slice(&value.to_le_bytes())
    }

    fn address(no: PageNo, page: &Page) -> PageAddress {
        PageAddress::new(no.0, page.as_slice()).unwrap()
    }

    #[test]
    fn evicted_pages_have_their_address_and_all_others_stay() {
        let mut prng = Prng::for_test(5);
        let mut below = |bound: u32| u32::try_from(prng.below(bound.into())).unwrap();
        let mut tree = Tree::new();
        let mut model = BTreeMap::new();
        let mut frozen = Vec::new();
        for step in 0..3000 {
            let reach = [60, 5000, 300_000][below(3) as usize];
            let no = 1 + below(reach);
            match below(30) {
                0 => {
                    tree.truncate(no);
                    model.retain(|key, _| *key <= no);
                }
                1 => frozen.push((tree.clone(), model.clone())),
                2 => {
                    let limit = below(300) as usize;
                    let after = 1 + below(100);
                    let found = tree.pages_in_memory(PageNo(after), limit);
                    let held = model.iter().filter(|(no, (_, held))| **no > after && *held);
                    let expected = held.take(limit).map(|(no, (value, _))| (PageNo(*no), page(*value)));
                    assert_eq!(found, expected.collect::<Vec<_>>());
                    let written: Vec<Written> =
                        found.into_iter().map(|(no, page)| (no, page.clone(), address(no, &page))).collect();
                    // Some are replaced before they are evicted.
                    for (no, ..) in written.iter().filter(|_| below(9) == 0) {
                        tree.set(*no, page(step));
                        model.insert(no.0, (step, true));
                    }
                    tree.evict(&written);
                    for (no, written, _) in &written {
                        let (value, held) = model.get_mut(&no.0).unwrap();
                        *held = page(*value) != *written;
                    }
                }
                _ => {
                    tree.set(PageNo(no), page(step));
                    model.insert(no, (step, true));
                }
            }
        }
        frozen.push((tree, model));
        for (tree, model) in &frozen {
            assert_eq!(tree.count(), model.len());
            let mut addresses = Vec::new();
            let mut evicted = Vec::new();
            tree.addresses(None, &mut |address| addresses.push(address));
            for (no, (value, held)) in model {
                match tree.get(PageNo(*no)).unwrap() {
                    Found::Held(found) => assert!(*held && *found == page(*value), "page {no}"),
                    Found::Evicted(found) => {
                        assert!(!held && found == address(PageNo(*no), &page(*value)), "page {no}");
                        evicted.push(found);
                    }
                }
            }
            assert_eq!(addresses, evicted);
        }
        assert!(frozen.iter().any(|(tree, _)| tree.count_held() < tree.count() / 2));
    }

    #[test]
    fn pages_in_the_file_do_not_count_as_memory_that_a_reader_keeps() {
        let mut old = Tree::new();
        (1..=500).for_each(|no| old.set(PageNo(no), page(no)));
        let written: Vec<Written> = old
            .pages_in_memory(PageNo(1), 300)
            .into_iter()
            .map(|(no, page)| (no, page.clone(), address(no, &page)))
            .collect();
        let whole = old.clone();
        old.evict(&written);
        let new = Tree::new();
        assert_eq!(
            (whole.count_unshared(&new, usize::MAX), old.count_unshared(&new, usize::MAX)),
            (500, 200)
        );
        assert_eq!(
            (whole.count_unshared(&old, usize::MAX), old.count_unshared(&whole, usize::MAX)),
            (300, 0)
        );
    }

    #[test]
    fn addresses_in_leaves_that_a_known_tree_shares_are_not_listed_again() {
        let mut old = Tree::new();
        (1..=500)
            .for_each(|no| old.set_stored(PageNo(no), StoredPage::Evicted(address(PageNo(no), &page(no)))));
        let mut new = old.clone();
        new.set(PageNo(65), page(0));
        let mut slots = Vec::new();
        new.addresses(Some(&old), &mut |address| slots.push(address.slot()));
        assert_eq!(slots, (66..=128).collect::<Vec<_>>());
    }
}
