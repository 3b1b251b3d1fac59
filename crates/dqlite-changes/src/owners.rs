//! The tree and the parent of each page, from which follow the subtrees that a commit has left alone.
//!
//! A commit is handled in four steps:
//!
//! 1. [`Owners::begin`] marks the written pages and their ancestors as *dirty*.
//! 2. [`Owners::claim`] walks each new tree, and stops at a page that is not dirty and that the same tree had before.
//!    That page is *kept*, with all below it.
//! 3. [`Owners::release`] walks each old tree down to the kept pages, and frees the others. SQLite does not write the
//!    pages that it frees, so nothing else reveals them.
//! 4. [`Owners::finish`] hands the freed pages to their new owners.
//!
//! A chain of overflow pages counts as a subtree: its first page is the parent of the others, and a child of the page
//! with the cell. SQLite can overwrite part of a chain without touching that page.
//!
//! Invariant: after `finish` no page has two uses. So later walks over these trees end, whatever the pages hold.

use std::collections::BTreeSet;

use dqlite_formats::btree::Payload;

use crate::state::{State, Tree};
use crate::{Error, Result, damaged};

/// What a page is used for.
#[derive(Clone, Copy, Default)]
struct Use {
    /// The ID of the page's tree, or zero if it is in no followed tree.
    tree: u32,
    /// The parent page, or zero for a root.
    parent: u32,
    is_overflow: bool,
    mark: Mark,
}

/// What the current commit does to a page.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Mark {
    #[default]
    None,
    Dirty,
    Kept,
    /// A new tree has the page, which an old tree has yet to release.
    Claimed,
}

#[derive(Default)]
pub struct Owners {
    /// The use of each page, indexed by page number.
    uses: Vec<Use>,
    /// The pages that have a mark.
    marked: Vec<u32>,
    /// The new uses of the pages that are marked as claimed.
    claims: Vec<(u32, Use)>,
    /// The number of kept pages that no walk of an old tree has reached yet.
    unmatched: usize,
}

impl Owners {
    /// Starts a commit that leaves `page_count` pages. Returns the IDs of the trees that it touches.
    pub fn begin(&mut self, written: impl Iterator<Item = u32>, page_count: u32) -> BTreeSet<u32> {
        for number in self.marked.drain(..) {
            if let Some(page) = self.uses.get_mut(number as usize) {
                page.mark = Mark::None;
            }
        }
        let cut_off = page_count.saturating_add(1)..u32::try_from(self.uses.len()).unwrap_or(u32::MAX);
        let mut trees = BTreeSet::new();
        for mut number in written.chain(cut_off) {
            while let page @ Use { tree: 1.., mark: Mark::None, .. } = self.get(number) {
                self.set(number, Use { mark: Mark::Dirty, ..page });
                trees.insert(page.tree);
                number = page.parent;
            }
        }
        trees
    }

    /// Whether this page and all below it are the same in the old and the new tree.
    pub fn is_kept(&self, number: u32) -> bool {
        self.get(number).mark == Mark::Kept
    }

    pub fn claim(&mut self, state: &State<'_>, tree: Tree) -> Result<()> {
        self.claim_node(state, tree, (tree.root, 0), 0)
    }

    pub fn release(&mut self, state: &State<'_>, tree: Tree) -> Result<()> {
        self.release_node(state, tree, tree.root, 0)
    }

    pub fn finish(&mut self, page_count: u32) -> Result<()> {
        for (number, new) in std::mem::take(&mut self.claims) {
            if self.get(number).tree != 0 {
                return Err(used_twice(number));
            }
            self.set(number, Use { mark: Mark::Claimed, ..new });
        }
        if self.unmatched > 0 {
            return Err(Error::Damaged("expected one use of each page, found two".to_owned()));
        }
        self.uses.truncate((page_count as usize).saturating_add(1));
        Ok(())
    }

    fn claim_node(
        &mut self,
        state: &State<'_>,
        tree: Tree,
        (number, parent): (u32, u32),
        depth: usize,
    ) -> Result<()> {
        let new = Use { tree: tree.id, parent, ..Use::default() };
        if self.keep(number, new) {
            return Ok(());
        }
        let node = state.node(tree, number, depth)?;
        self.take(number, new)?;
        for cell in &node.cells {
            if let Some(child) = cell.child {
                self.claim_node(state, tree, (child, number), depth + 1)?;
            }
            if let Some(payload) = node.payload(cell).map_err(Error::Damaged)? {
                self.claim_chain(state, payload, Use { parent: number, is_overflow: true, ..new })?;
            }
        }
        node.right.map_or(Ok(()), |right| self.claim_node(state, tree, (right, number), depth + 1))
    }

    fn claim_chain(&mut self, state: &State<'_>, payload: Payload<'_>, new: Use) -> Result<()> {
        let Some(first) = payload.overflow else { return Ok(()) };
        // The later pages of a chain have no children, so their marks say nothing about the rest of it.
        let was_first = !self.get(self.get(first).parent).is_overflow;
        if was_first && self.keep(first, new) {
            return Ok(());
        }
        state.overflow(payload, |number, _| {
            self.take(number, if number == first { new } else { Use { parent: first, ..new } })
        })
    }

    /// Marks a page as kept, if it is clean and had this use before.
    fn keep(&mut self, number: u32, new: Use) -> bool {
        let old = self.get(number);
        let is_kept = old.mark == Mark::None && (old.tree, old.is_overflow) == (new.tree, new.is_overflow);
        if is_kept {
            self.set(number, Use { mark: Mark::Kept, ..new });
            self.unmatched += 1;
        }
        is_kept
    }

    /// Assigns a new use to an existing page. A free page gets it at once, so the first scan needs no list of
    /// claims. A second use of that page then counts as kept or claimed, which [`Self::finish`] detects.
    fn take(&mut self, number: u32, new: Use) -> Result<()> {
        match self.get(number) {
            Use { mark: Mark::Kept | Mark::Claimed, .. } => return Err(used_twice(number)),
            Use { tree: 0, .. } => self.set(number, new),
            old => {
                self.set(number, Use { mark: Mark::Claimed, ..old });
                self.claims.push((number, new));
            }
        }
        Ok(())
    }

    fn release_node(&mut self, state: &State<'_>, tree: Tree, number: u32, depth: usize) -> Result<()> {
        if self.match_kept(number) {
            return Ok(());
        }
        self.free(tree, number)?;
        let node = state.node(tree, number, depth)?;
        for cell in &node.cells {
            if let Some(child) = cell.child {
                self.release_node(state, tree, child, depth + 1)?;
            }
            if let Some(payload @ Payload { overflow: Some(first), .. }) =
                node.payload(cell).map_err(Error::Damaged)?
                && !self.match_kept(first)
            {
                state.overflow(payload, |number, _| self.free(tree, number))?;
            }
        }
        node.right.map_or(Ok(()), |right| self.release_node(state, tree, right, depth + 1))
    }

    fn match_kept(&mut self, number: u32) -> bool {
        let is_kept = self.is_kept(number);
        self.unmatched = self.unmatched.saturating_sub(usize::from(is_kept));
        is_kept
    }

    fn free(&mut self, tree: Tree, number: u32) -> Result<()> {
        let old = self.get(number);
        if old.tree != tree.id || old.mark == Mark::Kept {
            return Err(used_twice(number));
        }
        self.set(number, Use { mark: old.mark, ..Use::default() });
        Ok(())
    }

    fn get(&self, number: u32) -> Use {
        self.uses.get(number as usize).copied().unwrap_or_default()
    }

    fn set(&mut self, number: u32, new: Use) {
        if self.uses.len() <= number as usize {
            self.uses.resize(number as usize + 1, Use::default());
        }
        if let Some(page) = self.uses.get_mut(number as usize) {
            if page.mark == Mark::None && new.mark != Mark::None {
                self.marked.push(number);
            }
            *page = new;
        }
    }
}

fn used_twice(number: u32) -> Error {
    damaged(number, "one use of the page", "two")
}
