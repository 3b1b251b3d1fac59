use std::collections::BTreeMap;

use super::super::Page;
use super::Tree;
use crate::base::{PageNo, Prng};

fn page(value: u64) -> Page {
    Page::from_slice(&value.to_le_bytes())
}

fn check(tree: &Tree, model: &BTreeMap<u32, Page>) {
    assert_eq!(tree.count(), model.len());
    for (no, page) in model {
        assert_eq!(tree.held(PageNo(*no)), Some(page), "page {no}");
    }
}

#[test]
fn pages_that_only_one_of_two_trees_has_are_counted_whatever_their_heights() {
    for (seed, size) in [(1, 40), (2, 700), (3, 9000)] {
        let mut prng = Prng::new(seed);
        let mut old = Tree::new();
        for no in 1..=size {
            old.set(PageNo(no), page(no.into()));
        }
        let mut new = old.clone();
        assert_eq!(old.count_unshared(&new, usize::MAX), 0);
        let changed: std::collections::BTreeSet<u32> =
            (0..size / 5).map(|_| 1 + u32::try_from(prng.below(size.into())).unwrap()).collect();
        for no in &changed {
            new.set(PageNo(*no), page(0));
        }
        assert_eq!(old.count_unshared(&new, usize::MAX), changed.len());
        assert!(old.count_unshared(&new, 3) >= 3, "counted up to the limit");
        // Higher, and lower.
        new.set(PageNo(size * 70), page(0));
        assert_eq!(old.count_unshared(&new, usize::MAX), changed.len());
        assert_eq!(new.count_unshared(&old, usize::MAX), changed.len() + 1);
        new.truncate(10);
        let kept = (1..=10).filter(|no| !changed.contains(no)).count();
        assert_eq!(old.count_unshared(&new, usize::MAX), size as usize - kept);
    }
}

fn lent(tree: &Tree, no: u32) -> Option<&Page> {
    let (leaf, at) = tree.find(PageNo(no))?;
    tree.held(PageNo(no)).filter(|page| leaf.may_lend(at, page))
}

#[test]
fn each_image_is_looked_at_before_it_is_lent() {
    let whole = Page::from_slice(&[1; 16]);
    let damaged = Page::from_slice(&[13; 16]);
    let mut tree = Tree::new();
    tree.set(PageNo(2), whole.clone());
    assert_eq!(lent(&tree, 2), Some(&whole));
    let before = tree.clone();
    tree.set(PageNo(2), damaged.clone());
    assert_eq!((lent(&tree, 2), tree.held(PageNo(2))), (None, Some(&damaged)));
    assert_eq!(lent(&before, 2), Some(&whole));
    tree.set(PageNo(3), whole.clone());
    assert_eq!((lent(&tree, 2), lent(&tree, 3)), (None, Some(&whole)));
    assert_eq!(lent(&tree, 4), None);
}

#[test]
fn random_changes_equal_a_map_and_clones_stay_frozen() {
    let mut prng = Prng::for_test(7);
    let mut tree = Tree::new();
    let mut model = BTreeMap::new();
    let mut frozen = Vec::new();
    for step in 0..4000u64 {
        let reach = [60, 70, 5000, 300_000][usize::try_from(prng.below(4)).unwrap()];
        let no = u32::try_from(prng.below(reach)).unwrap() + 1;
        if prng.below(40) == 0 {
            tree.truncate(no);
            model.retain(|key, _| *key <= no);
        } else {
            tree.set(PageNo(no), page(step));
            model.insert(no, page(step));
        }
        assert_eq!(tree.held(PageNo(no + 1)), model.get(&(no + 1)));
        if prng.below(200) == 0 {
            frozen.push((tree.clone(), model.clone()));
        }
    }
    check(&tree, &model);
    assert!(frozen.len() > 5);
    frozen.iter().for_each(|(tree, model)| check(tree, model));
}

#[test]
fn leaves_that_are_dropped_one_after_another_leave_all_others_and_every_clone() {
    for size in [1, 63, 64, 65, 128, 700, 9000] {
        let mut tree = Tree::new();
        let mut model = BTreeMap::new();
        for no in 1..=size {
            tree.set(PageNo(no), page(no.into()));
            model.insert(no, page(no.into()));
        }
        let frozen = tree.clone();
        let whole = model.clone();
        for no in 0..=size + 70 {
            tree.drop_leaf_ending_at(PageNo(no));
            // A tree of one leaf stays.
            if no % 64 == 0 && size > 64 {
                model.retain(|other, _| *other > no);
            }
            assert_eq!(tree.count(), model.len(), "page {no} of {size}");
        }
        check(&tree, &model);
        check(&frozen, &whole);
    }
}

#[test]
fn the_highest_page_number_fits_and_page_zero_is_nothing() {
    let mut tree = Tree::new();
    tree.set(PageNo(u32::MAX), page(1));
    tree.set(PageNo(1), page(2));
    tree.set(PageNo(0), page(3));
    assert_eq!(tree.held(PageNo(u32::MAX)), Some(&page(1)));
    assert_eq!(tree.held(PageNo(0)), None);
    assert_eq!(tree.count(), 2);
    tree.truncate(1);
    assert_eq!((tree.count(), tree.level), (1, 0));
}

#[test]
fn an_unshared_tree_is_changed_in_place() {
    let mut tree = Tree::new();
    tree.set(PageNo(5000), page(1));
    let before = std::sync::Arc::as_ptr(&tree.root);
    tree.set(PageNo(5001), page(2));
    assert_eq!(std::sync::Arc::as_ptr(&tree.root), before);
    let kept = tree.clone();
    tree.set(PageNo(5001), page(3));
    assert_eq!(kept.held(PageNo(5001)), Some(&page(2)));
    assert!(!kept.is_same(&tree));
}

fn filled(size: u32) -> Tree {
    let mut tree = Tree::new();
    (1..=size).for_each(|no| tree.set(PageNo(no), page(no.into())));
    tree
}

#[test]
fn counting_ends_with_the_leaf_that_reaches_the_limit() {
    let tree = filled(5000);
    assert_eq!([0, 3, 100].map(|limit| tree.count_unshared(&Tree::new(), limit)), [0, 64, 128]);
}

#[test]
fn a_truncated_tree_still_shares_the_leaves_before_the_cut() {
    let old = filled(5000);
    let mut new = old.clone();
    new.truncate(4500);
    let is_shared = |no| std::ptr::eq(old.find(PageNo(no)).unwrap().0, new.find(PageNo(no)).unwrap().0);
    assert_eq!([1, 4480, 4481].map(is_shared), [true, true, false]);
}
