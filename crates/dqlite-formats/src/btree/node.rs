//! One page of a b-tree, parsed and checked: its cells, free blocks and fragments cover its content once.

use std::sync::Arc;

use crate::btree::layout::{CELL_BYTES_MIN, INDEX_INTERIOR, INDEX_LEAF, Layout, TABLE_INTERIOR, TABLE_LEAF};
use crate::btree::page::Page;
use crate::btree::{Checked, header, unlike};

/// Depth limit of SQLite's cursors.
pub const DEPTH_MAX: usize = 20;

/// SQLite's limit for a row, whatever its settings.
const RECORD_BYTES_MAX: usize = (1 << 31) - 1;

/// The content of a b-tree page.
pub struct Node {
    /// Whether the tree is keyed by rowids. Indexes and WITHOUT ROWID tables are not.
    pub is_table: bool,
    pub cells: Vec<Cell>,
    /// The last child; `None` in a leaf.
    pub right: Option<u32>,
    page: Page,
    layout: Layout,
}

/// An entry of a b-tree page.
pub struct Cell {
    /// In an interior page: the subtree with the keys before this one.
    pub child: Option<u32>,
    /// In tables: the rowid in a leaf, else the largest one allowed in the child.
    pub rowid: Option<i64>,
    /// Offset and whole length of the record.
    record: Option<(usize, usize)>,
}

/// A record as it is stored in its cell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Payload<'a> {
    /// Bytes of the whole record.
    pub len: usize,
    /// The start of the record, which is stored in the cell.
    pub local: &'a [u8],
    /// The first page with the rest.
    pub overflow: Option<u32>,
}

impl Node {
    /// Parses the image of page `no`, and fails at the first damage.
    pub fn parse(layout: Layout, no: u32, image: Arc<[u8]>) -> Checked<Self> {
        let page = Page { no, bytes: image };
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
        let mut cells = Vec::with_capacity(count);
        let mut spans = Vec::with_capacity(count + 1);
        for number in 0..count {
            let start = page.size(pointers + 2 * number)?;
            let (cell, end) = Self::cell(layout, &page, start, is_leaf, is_table)?;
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
        Self::covered_once(layout, no, content, spans, page.byte(begin + 7)?.into())?;
        let right = if is_leaf { None } else { Some(page.u32(begin + 8)?) };
        Ok(Self { is_table, cells, right, page, layout })
    }

    /// The page's number.
    pub fn number(&self) -> u32 {
        self.page.no
    }

    /// The record of one of this page's cells. The interior cells of a table have none.
    ///
    /// # Errors
    /// If the cell is of another page.
    #[inline(always)]
    pub fn payload(&self, cell: &Cell) -> Checked<Option<Payload<'_>>> {
        let Some((at, len)) = cell.record else { return Ok(None) };
        let local = self.page.part(at, self.layout.local_bytes(len, self.is_table))?;
        let overflow = if local.len() < len { Some(self.page.u32(at + local.len())?) } else { None };
        Ok(Some(Payload { len, local, overflow }))
    }

    /// Reads the cell at an offset; returns it with its end.
    fn cell(
        layout: Layout,
        page: &Page,
        mut at: usize,
        is_leaf: bool,
        is_table: bool,
    ) -> Checked<(Cell, usize)> {
        let child = if is_leaf { None } else { Some(page.u32(at)?) };
        at += if is_leaf { 0 } else { 4 };
        let len = if is_leaf || !is_table { Some(page.varint(&mut at)?) } else { None };
        let rowid = if is_table { Some(page.varint(&mut at)?.cast_signed()) } else { None };
        let Some(found) = len else { return Ok((Cell { child, rowid, record: None }, at)) };
        let len = usize::try_from(found).ok().filter(|len| *len <= RECORD_BYTES_MAX);
        let len =
            len.ok_or_else(|| unlike(page.no, "a record below 2 GiB", format_args!("{found} bytes")))?;
        let local = layout.local_bytes(len, is_table);
        Ok((Cell { child, rowid, record: Some((at, len)) }, at + local + if local < len { 4 } else { 0 }))
    }

    /// Checks that cells and free blocks do not overlap, and that the gaps between them add up to the header's
    /// fragment count.
    fn covered_once(
        layout: Layout,
        no: u32,
        content: usize,
        mut spans: Vec<(usize, usize)>,
        expected: usize,
    ) -> Checked<()> {
        spans.sort_unstable_by_key(|(from, _)| *from);
        spans.push((layout.usable, layout.usable));
        let mut end = content;
        let mut fragments = 0;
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
}
