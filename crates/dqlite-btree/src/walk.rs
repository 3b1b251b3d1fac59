//! Walk over a database's b-trees in their stored order, which checks each page that it reads.
//!
//! No page has two uses. Within a page, cells, free blocks and fragments cover the content once. Rowids grow, and
//! leaves are at one depth. The values of rows, and so the order of indexes, are not checked.

use crate::layout::{
    CELL_BYTES_MIN, FREE, INDEX_INTERIOR, INDEX_LEAF, Layout, MAP_ENTRY_BYTES, NODE, OVERFLOW,
    OVERFLOW_FIRST, ROOT, TABLE_INTERIOR, TABLE_LEAF,
};
use crate::page::Page;
use crate::record::Record;
use crate::{Checked, Pages, header, unlike};

/// Depth limit of SQLite's cursors.
const DEPTH_MAX: usize = 20;

/// SQLite's limit for a row, whatever its settings.
const RECORD_BYTES_MAX: usize = (1 << 31) - 1;

/// Gets each row of a table with its rowid, or each entry of an index.
pub type Visit<'a> = dyn FnMut(Option<i64>, &Record) -> Checked<()> + 'a;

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

/// The content of a b-tree page.
struct Node {
    is_table: bool,
    cells: Vec<Cell>,
    /// The last child; `None` in a leaf.
    right: Option<u32>,
}

struct Cell {
    child: Option<u32>,
    /// In tables: the rowid in a leaf, else the largest one allowed in the child.
    rowid: Option<i64>,
    /// Offset and whole length of the record.
    record: Option<(usize, usize)>,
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

    /// How many pages the walk has not come to.
    pub fn unused(&self) -> usize {
        (1..).zip(&self.used).filter(|(no, used)| !**used && !self.layout.is_reserved(*no)).count()
    }

    /// Marks a page as used by another. An error if it is used already.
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
            let (map, parent) = (self.layout.map_page(no), if matches!(kind, ROOT | FREE) { 0 } else { by });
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
        let (mut trunk, mut before, mut found) = (self.first.u32(header::FIRST_TRUNK)?, 1, 0_u32);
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
            (trunk, before) = (page.u32(0)?, trunk);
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
        let Node { is_table, cells, right } = self.node(&page)?;
        if *tree.is_table.get_or_insert(is_table) != is_table {
            return Err(unlike(no, "a page of the same kind as its parent", "another"));
        }
        if right.is_none() && *tree.leaf_depth.get_or_insert(depth) != depth {
            return Err(unlike(no, "all leaves at the same depth", depth));
        }
        if right.is_some() && depth >= DEPTH_MAX {
            return Err(unlike(no, "20 levels at most", "more"));
        }
        for (number, Cell { child, rowid, record }) in cells.into_iter().enumerate() {
            if let Some(child) = child {
                self.subtree(tree, (child, no), depth + 1, visit)?;
            }
            if let Some(rowid) = rowid {
                let last = tree.last_rowid.replace(rowid);
                if last.is_some_and(|last| last > rowid || (last == rowid && child.is_none())) {
                    return Err(unlike(no, "rowids in order", rowid));
                }
            }
            if let Some((at, len)) = record {
                let record = self.record(&page, at, len, is_table)?;
                visit(rowid, &record).map_err(|text| format!("page {no}: cell {number}: {text}"))?;
            }
        }
        right.map_or(Ok(()), |right| self.subtree(tree, (right, no), depth + 1, visit))
    }

    /// Reads a page of a tree.
    fn node(&self, page: &Page) -> Checked<Node> {
        let no = page.no;
        let begin = if no == 1 { header::BYTES } else { 0 };
        let (is_leaf, is_table) = match page.byte(begin)? {
            INDEX_INTERIOR if no > 1 => (false, false),
            TABLE_INTERIOR => (false, true),
            INDEX_LEAF if no > 1 => (true, false),
            TABLE_LEAF => (true, true),
            other => return Err(unlike(no, "a b-tree page", format_args!("one of kind {other}"))),
        };
        let count = page.size(begin + 3)?;
        let content = match page.size(begin + 5)? {
            0 => 1 << 16,
            start => start,
        };
        let pointers = begin + if is_leaf { 8 } else { 12 };
        if pointers + 2 * count > content {
            return Err(unlike(no, "cells after their pointers", format_args!("{count} cells at {content}")));
        }
        let (mut cells, mut spans) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for number in 0..count {
            let start = page.size(pointers + 2 * number)?;
            let (cell, end) = self.cell(page, start, is_leaf, is_table)?;
            cells.push(cell);
            spans.push((start, end.max(start + CELL_BYTES_MIN)));
        }
        let mut free = page.size(begin + 1)?;
        while free != 0 {
            let next = page.size(free)?;
            spans.push((free, free + page.size(free + 2)?.max(CELL_BYTES_MIN)));
            if next != 0 && next <= free {
                return Err(unlike(no, "free blocks in order", next));
            }
            free = next;
        }
        self.covered_once(no, content, spans, page.byte(begin + 7)?.into())?;
        let right = (!is_leaf).then(|| page.u32(begin + 8)).transpose()?;
        Ok(Node { is_table, cells, right })
    }

    /// Reads the cell at an offset; returns it with its end.
    fn cell(&self, page: &Page, mut at: usize, is_leaf: bool, is_table: bool) -> Checked<(Cell, usize)> {
        let child = (!is_leaf).then(|| page.u32(at)).transpose()?;
        at += if is_leaf { 0 } else { 4 };
        let len = (is_leaf || !is_table).then(|| page.varint(&mut at)).transpose()?;
        let rowid = is_table.then(|| page.varint(&mut at)).transpose()?.map(u64::cast_signed);
        let Some(found) = len else { return Ok((Cell { child, rowid, record: None }, at)) };
        let len = usize::try_from(found).ok().filter(|len| *len <= RECORD_BYTES_MAX);
        let len =
            len.ok_or_else(|| unlike(page.no, "a record below 2 GiB", format_args!("{found} bytes")))?;
        let local = self.layout.local_bytes(len, is_table);
        Ok((Cell { child, rowid, record: Some((at, len)) }, at + local + if local < len { 4 } else { 0 }))
    }

    /// Cells and free blocks do not overlap, and the bytes between them are the counted fragments.
    fn covered_once(
        &self,
        no: u32,
        content: usize,
        mut spans: Vec<(usize, usize)>,
        expected: usize,
    ) -> Checked<()> {
        spans.sort_unstable();
        spans.push((self.layout.usable, self.layout.usable));
        let (mut end, mut fragments) = (content, 0);
        for (from, to) in spans {
            if from < end {
                return Err(unlike(no, "one use of each byte", format_args!("two of byte {from}")));
            }
            fragments += from - end;
            end = to;
        }
        if fragments == expected {
            return Ok(());
        }
        Err(unlike(no, &format!("{expected} bytes in fragments"), fragments))
    }

    /// The record of a cell; its overflow pages are marked as used.
    fn record(&mut self, page: &Page, at: usize, len: usize, is_table: bool) -> Checked<Record> {
        let local = page.part(at, self.layout.local_bytes(len, is_table))?.len();
        let mut record = Record { len, local: (page.clone(), at..at + local), overflow: Vec::new() };
        let mut left = len - local;
        if left == 0 {
            return Ok(record);
        }
        let (mut next, mut before, mut kind) = (page.u32(at + local)?, page.no, OVERFLOW_FIRST);
        while left > 0 {
            let page = self.take(next, before, kind)?;
            let here = page.part(4, left.min(self.layout.usable - 4))?.len();
            left -= here;
            (before, kind, next) = (next, OVERFLOW, page.u32(0)?);
            record.overflow.push((page, 4..4 + here));
        }
        if next == 0 {
            Ok(record)
        } else {
            Err(unlike(before, "the end of a payload", format!("page {next}")))
        }
    }
}
