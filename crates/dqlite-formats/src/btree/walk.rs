//! Walk over a database's b-trees in their stored order, which checks each page that it reads.
//!
//! No page has two uses. Within a page, cells, free blocks and fragments cover the content once. Rowids grow, and
//! leaves are at one depth. The values of rows, and so the order of indexes, are not checked.

use std::ops::Range;

use crate::btree::layout::{FREE, Layout, MAP_ENTRY_BYTES, NODE, OVERFLOW, OVERFLOW_FIRST, ROOT};
use crate::btree::node::{DEPTH_MAX, Node, Payload};
use crate::btree::page::Page;
use crate::btree::record::{Record, Root};
use crate::btree::{Checked, Pages, header, unlike};

/// Gets each row of a table with its rowid, or each entry of an index.
pub type Visit<'a> = dyn FnMut(Option<i64>, &Record<'_>) -> Checked<()> + 'a;

pub struct Walk<'a> {
    pages: Pages<'a>,
    first: Page,
    layout: Layout,
    used: Vec<bool>,
    /// The page of the pointer map that was read last.
    map: Option<Page>,
}

/// What is known of the tree that is being visited.
#[derive(Default)]
struct Tree {
    is_table: Option<bool>,
    leaf_depth: Option<usize>,
    last_rowid: Option<i64>,
}

impl<'a> Walk<'a> {
    pub fn new(pages: Pages<'a>) -> Checked<Self> {
        if pages.count == 0 {
            return Err(unlike(1, "a database", "no pages"));
        }
        let first = Page { no: 1, bytes: (pages.read)(1)? };
        let has_map = first.u32(header::LARGEST_ROOT)? != 0;
        let layout = Layout::new(pages.size, header::reserved_bytes(&first.bytes), has_map)?;
        Ok(Self { pages, first, layout, used: vec![false; pages.count as usize], map: None })
    }

    pub fn first(&self) -> &[u8] {
        &self.first.bytes
    }

    pub fn has_map(&self) -> bool {
        self.layout.has_map
    }

    /// The number of pages that the walk has not reached.
    pub fn unused(&self) -> usize {
        (1..).zip(&self.used).filter(|(no, used)| !**used && !self.layout.is_reserved(*no)).count()
    }

    /// Marks page `no` as used by page `by`. Fails if it is already in use.
    pub fn mark(&mut self, no: u32, by: u32) -> Checked<()> {
        let Some(used) = self.used.get_mut((no as usize).wrapping_sub(1)) else {
            return Err(unlike(by, "a page of the database", no));
        };
        if std::mem::replace(used, true) || no == self.layout.pending {
            return Err(unlike(by, "a page not used elsewhere", no));
        }
        Ok(())
    }

    /// Marks a page, compares its use with the pointer map, and reads it.
    fn take(&mut self, no: u32, by: u32, kind: u8) -> Checked<Page> {
        self.mark(no, by)?;
        if self.layout.has_map && no > 1 {
            let map = self.layout.map_page(no);
            let parent = if matches!(kind, ROOT | FREE) { 0 } else { by };
            let wrong = || unlike(map, &format!("use {kind} by page {parent} of page {no}"), "another");
            let place = no.checked_sub(map + 1).ok_or_else(wrong)? as usize * MAP_ENTRY_BYTES;
            let entries = match self.map.take().filter(|last| last.no == map) {
                Some(last) => last,
                None => Page { no: map, bytes: (self.pages.read)(map)? },
            };
            if (entries.byte(place)?, entries.u32(place + 1)?) != (kind, parent) {
                return Err(wrong());
            }
            self.map = Some(entries);
        }
        Ok(Page { no, bytes: (self.pages.read)(no)? })
    }

    pub fn free_list(&mut self) -> Checked<()> {
        let expected = self.first.u32(header::FREE_PAGES)?;
        let mut trunk = self.first.u32(header::FIRST_TRUNK)?;
        let mut before = 1;
        let mut found = 0_u32;
        while trunk != 0 {
            let page = self.take(trunk, before, FREE)?;
            let leaves = page.u32(4)?;
            if leaves as usize > self.layout.usable / 4 - 2 {
                return Err(unlike(trunk, "free pages that fit one page", leaves));
            }
            for at in 0..leaves as usize {
                self.take(page.u32(8 + 4 * at)?, trunk, FREE)?;
            }
            found += 1 + leaves;
            before = trunk;
            trunk = page.u32(0)?;
        }
        if found == expected { Ok(()) } else { Err(unlike(1, &format!("{expected} free pages"), found)) }
    }

    /// Visits the records of a tree in the order of their keys. Returns whether it is keyed by rowids.
    pub fn tree(&mut self, root: u32, visit: &mut Visit<'_>) -> Checked<bool> {
        let mut tree = Tree::default();
        self.subtree(&mut tree, (root, 1), 0, visit)?;
        Ok(tree.is_table == Some(true))
    }

    fn subtree(
        &mut self,
        tree: &mut Tree,
        (no, parent): (u32, u32),
        depth: usize,
        visit: &mut Visit<'_>,
    ) -> Checked<()> {
        let page = self.take(no, parent, if depth == 0 { ROOT } else { NODE })?;
        let node = Node::parse(self.layout, no, page.bytes)?;
        let Node { is_table, right, .. } = node;
        if *tree.is_table.get_or_insert(is_table) != is_table {
            return Err(unlike(no, "a page of the same kind as its parent", "another"));
        }
        if right.is_none() && *tree.leaf_depth.get_or_insert(depth) != depth {
            return Err(unlike(no, "all leaves at the same depth", depth));
        }
        if right.is_some() && depth >= DEPTH_MAX {
            return Err(unlike(no, "20 levels at most", "more"));
        }
        for (number, cell) in node.cells.iter().enumerate() {
            if let Some(child) = cell.child {
                self.subtree(tree, (child, no), depth + 1, visit)?;
            }
            if let Some(rowid) = cell.rowid {
                let last = tree.last_rowid.replace(rowid);
                if last.is_some_and(|last| last > rowid || (last == rowid && cell.child.is_none())) {
                    return Err(unlike(no, "rowids in order", rowid));
                }
            }
            if let Some(Payload { len, local, overflow }) = node.payload(cell)? {
                let mut record = Record { len, local, overflow: Vec::new() };
                if let Some(first) = overflow {
                    record.overflow = self.take_overflow(first, no, len - local.len())?;
                }
                visit(cell.rowid, &record).map_err(|text| format!("page {no}: cell {number}: {text}"))?;
            }
        }
        right.map_or(Ok(()), |right| self.subtree(tree, (right, no), depth + 1, visit))
    }

    /// Takes the overflow pages with the last `left` bytes of a record in page `by`. Returns each with its byte range.
    fn take_overflow(&mut self, first: u32, by: u32, mut left: usize) -> Checked<Vec<(Page, Range<usize>)>> {
        let mut parts = Vec::new();
        let mut next = first;
        let mut before = by;
        let mut kind = OVERFLOW_FIRST;
        while left > 0 {
            let page = self.take(next, before, kind)?;
            let here = page.part(4, left.min(self.layout.usable - 4))?.len();
            left -= here;
            before = next;
            kind = OVERFLOW;
            next = page.u32(0)?;
            parts.push((page, 4..4 + here));
        }
        if next == 0 {
            Ok(parts)
        } else {
            Err(unlike(before, "the end of a payload", format!("page {next}")))
        }
    }
}

/// Checks all pages of a database, and fails at the first damage. Returns the number of unused pages. These only
/// waste space: they remain when a table is deleted from the schema by hand.
///
/// The rules hold for every database that SQLite has written, whatever its release, schema and extensions. SQLite's
/// own checks need a schema that they can read and evaluate, and also report harmless things.
pub fn check(pages: Pages<'_>) -> Checked<usize> {
    let (mut walk, roots) = read_schema(pages)?;
    for root in roots {
        walk.tree(page_number(root)?, &mut |_, record| record.check())?;
    }
    Ok(walk.unused())
}

/// Whether the schema table is sound, but names a root page that does not exist, is free, or is named twice. That is
/// what a wrong edit through `writable_schema` leaves.
pub fn has_wrong_root(pages: Pages<'_>) -> bool {
    read_schema(pages).is_ok_and(|(mut walk, roots)| {
        roots.into_iter().any(|root| page_number(root).and_then(|root| walk.mark(root, 1)).is_err())
    })
}

/// Checks the freelist and the schema table. Returns the walk so far, and the root pages of all other trees.
pub(crate) fn read_schema(pages: Pages<'_>) -> Checked<(Walk<'_>, Vec<i64>)> {
    let mut walk = Walk::new(pages)?;
    let mut roots = Vec::new();
    walk.free_list()?;
    walk.tree(1, &mut |_, record| {
        if let Root::Page(root) = record.root()? {
            roots.push(root);
        }
        Ok(())
    })?;
    Ok((walk, roots))
}

pub(crate) fn page_number(root: i64) -> Checked<u32> {
    u32::try_from(root).map_err(|_| unlike(1, "page numbers in the schema", root))
}
