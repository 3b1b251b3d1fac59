//! Sparse trees, which hold only the pages that a transaction has changed.

use std::sync::Arc;

use super::{FANOUT, Found, Node, Slot, Tree, insert, width};
use crate::base::PageNo;

impl Tree {
    /// Calls `visit` for each page after page `after`, ascending, until it returns `false`.
    pub(in crate::pages) fn visit_after(
        &self,
        after: PageNo,
        visit: &mut impl FnMut(PageNo, Found<'_>) -> bool,
    ) {
        walk(&self.root, self.level, 0, after.0.into(), visit);
    }

    /// Removes a page, in memory or evicted. Returns whether there was one.
    pub(in crate::pages) fn unset(&mut self, no: PageNo) -> bool {
        let is_there = self.get(no).is_some();
        if is_there {
            insert(&mut self.root, self.level, no.0 - 1, Slot::EMPTY);
        }
        is_there
    }

    /// Takes all pages of `other`. Whole leaves are shared, so the time depends on the number of leaves.
    pub(in crate::pages) fn overlay(&mut self, mut other: Self) {
        while self.level < other.level {
            self.raise();
        }
        while other.level < self.level {
            other.raise();
        }
        overlay(&mut self.root, &other.root);
    }
}

/// Visits the keys from `from` on, below a node whose first key is `first`. Returns whether to continue.
fn walk(
    node: &Node,
    level: u32,
    first: u64,
    from: u64,
    visit: &mut impl FnMut(PageNo, Found<'_>) -> bool,
) -> bool {
    let keys = (0..FANOUT).map(|at| (at, first + at as u64 * width(level)));
    keys.filter(|(_, key)| key + width(level) > from).all(|(at, key)| match node {
        Node::Inner(inner) => match inner.children.get(at) {
            Some(Some(child)) => walk(child, level.saturating_sub(1), key, from, visit),
            _ => true,
        },
        Node::Leaf(leaf) => {
            leaf.get(at).zip(u32::try_from(key + 1).ok()).is_none_or(|(page, no)| visit(PageNo(no), page))
        }
    })
}

fn overlay(node: &mut Arc<Node>, other: &Arc<Node>) {
    if matches!(&**other, Node::Leaf(leaf) if (0..FANOUT).all(|at| leaf.get(at).is_some())) {
        return node.clone_from(other);
    }
    match (Arc::make_mut(node), &**other) {
        (Node::Leaf(leaf), Node::Leaf(others)) => {
            for (at, slot) in others.slots.iter().enumerate().filter(|(at, _)| others.get(*at).is_some()) {
                leaf.put(at, slot.clone());
            }
        }
        (Node::Inner(inner), Node::Inner(others)) => {
            inner.holding |= others.holding;
            inner.sum.forget();
            for (child, other) in inner.children.iter_mut().zip(&others.children) {
                match (child, other) {
                    (_, None) => {}
                    (Some(child), Some(other)) => overlay(child, other),
                    (missing, other) => missing.clone_from(other),
                }
            }
        }
        (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
            unreachable!("both trees have the same height")
        }
    }
}
