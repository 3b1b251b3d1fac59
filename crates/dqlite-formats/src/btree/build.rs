//! Bulk loading: builds b-trees from the leaves up, out of records that arrive in order. Pages are filled completely.
//!
//! Invariant: each page has a cell, except an empty root, and page 1 where its cells do not fit after the header.

use crate::btree::header::{self, put};
use crate::btree::layout::{
    CELL_BYTES_MIN, INDEX_INTERIOR, INDEX_LEAF, Layout, MAP_ENTRY_BYTES, NODE, OVERFLOW, OVERFLOW_FIRST,
    ROOT, TABLE_INTERIOR, TABLE_LEAF,
};
use crate::btree::page::put_varint;
use crate::btree::{Checked, WritePage};

/// SQLite's largest page number.
const PAGE_NO_MAX: u32 = u32::MAX - 1;

/// The database that is being written.
pub struct Output<'a, 'w> {
    layout: Layout,
    write: &'a mut WritePage<'w>,
    count: u32,
    /// With auto-vacuum: the entries of the pointer map, by page number.
    uses: Vec<[u8; MAP_ENTRY_BYTES]>,
}

impl<'a, 'w> Output<'a, 'w> {
    /// A database of which only page 1 is allocated.
    pub fn new(layout: Layout, write: &'a mut WritePage<'w>) -> Self {
        Self { layout, write, count: 1, uses: Vec::new() }
    }

    pub fn allocate(&mut self) -> Checked<u32> {
        let no = (self.count + 1..=PAGE_NO_MAX).find(|no| !self.layout.is_reserved(*no));
        self.count = no.ok_or("the copy has more pages than SQLite allows")?;
        Ok(self.count)
    }

    /// Writes the image of a root that [`Builder::finish`] has returned.
    pub fn write_root(&mut self, no: u32, image: &[u8]) -> Checked<()> {
        self.note_use(no, ROOT, 0);
        (self.write)(no, image)
    }

    /// Writes the pointer map and page 1, of which the page count is set here.
    pub fn finish(self, mut first: Vec<u8>) -> Checked<()> {
        let maps = (2..=self.count).filter(|no| self.layout.has_map && self.layout.map_page(*no) == *no);
        for map in maps {
            let entries = self.uses.iter().skip(map as usize + 1).take(self.layout.usable / MAP_ENTRY_BYTES);
            let mut image: Vec<u8> = entries.flatten().copied().collect();
            image.resize(self.layout.usable, 0);
            (self.write)(map, &image)?;
        }
        header::set_page_count(&mut first, self.count);
        (self.write)(1, &first)
    }

    fn note_use(&mut self, no: u32, kind: u8, parent: u32) {
        if self.layout.has_map {
            self.uses.resize(self.count as usize + 1, [0; MAP_ENTRY_BYTES]);
            let [a, b, c, d] = parent.to_be_bytes();
            if let Some(entry) = self.uses.get_mut(no as usize) {
                *entry = [kind, a, b, c, d];
            }
        }
    }

    /// Writes the part of a record that does not fit its cell; returns the first page.
    fn write_overflow(&mut self, bytes: &[u8]) -> Checked<u32> {
        let first = self.allocate()?;
        let mut no = first;
        let mut parts = bytes.chunks(self.layout.usable - 4).peekable();
        while let Some(part) = parts.next() {
            let next = if parts.peek().is_some() { self.allocate()? } else { 0 };
            let mut image = [&next.to_be_bytes(), part].concat();
            image.resize(self.layout.usable, 0);
            (self.write)(no, &image)?;
            if next != 0 {
                self.note_use(next, OVERFLOW, no);
            }
            no = next;
        }
        Ok(first)
    }

    /// The image of page `no` with these cells.
    fn image(&mut self, no: u32, is_table: bool, cells: &[Cell], right: Option<u32>) -> Vec<u8> {
        let two_bytes = |number: usize| u16::try_from(number).unwrap_or(0).to_be_bytes();
        let mut image = vec![0; self.layout.usable];
        let mut content = self.layout.usable;
        let begin = if no == 1 { header::BYTES } else { 0 };
        let pointers = begin + header_bytes(right.is_none());
        for (number, cell) in cells.iter().enumerate() {
            content -= cell.size();
            put(&mut image, pointers + 2 * number, &two_bytes(content));
            put(&mut image, content + cell.child.map_or(0, |_| 4), &cell.body);
            if let Some(child) = cell.child {
                put(&mut image, content, &child.to_be_bytes());
                self.note_use(child, NODE, no);
            }
            if let Some(overflow) = cell.overflow {
                self.note_use(overflow, OVERFLOW_FIRST, no);
            }
        }
        if let Some(right) = right {
            put(&mut image, begin + 8, &right.to_be_bytes());
            self.note_use(right, NODE, no);
        }
        let kind = match (is_table, right) {
            (true, None) => TABLE_LEAF,
            (true, Some(_)) => TABLE_INTERIOR,
            (false, None) => INDEX_LEAF,
            (false, Some(_)) => INDEX_INTERIOR,
        };
        put(&mut image, begin, &[kind]);
        put(&mut image, begin + 3, &two_bytes(cells.len()));
        // 65536 is written as 0.
        put(&mut image, begin + 5, &two_bytes(content));
        image
    }

    /// Writes a page below the root; returns its number.
    fn write_node(&mut self, is_table: bool, cells: &[Cell], right: Option<u32>) -> Checked<u32> {
        let no = self.allocate()?;
        let image = self.image(no, is_table, cells, right);
        (self.write)(no, &image)?;
        Ok(no)
    }
}

fn header_bytes(is_leaf: bool) -> usize {
    if is_leaf { 8 } else { 12 }
}

struct Cell {
    child: Option<u32>,
    /// What follows the child's number. In an index it is the same on all levels.
    body: Vec<u8>,
    overflow: Option<u32>,
}

impl Cell {
    fn size(&self) -> usize {
        (self.child.map_or(0, |_| 4) + self.body.len()).max(CELL_BYTES_MIN)
    }
}

/// The last page of one level of a tree.
#[derive(Default)]
struct Level {
    cells: Vec<Cell>,
    /// The total size of the cells and their pointers.
    bytes: usize,
}

/// One tree that is being built.
#[derive(Default)]
pub struct Builder {
    /// The unfinished page of each level, from the leaves up.
    levels: Vec<Level>,
    /// The rowid of the last row added; `None` for an index.
    last_rowid: Option<i64>,
}

impl Builder {
    /// Appends a row with its rowid, or an entry of an index.
    pub fn add(&mut self, out: &mut Output<'_, '_>, rowid: Option<i64>, record: &[u8]) -> Checked<()> {
        let (local, rest) = record.split_at(out.layout.local_bytes(record.len(), rowid.is_some()));
        let overflow = if rest.is_empty() { None } else { Some(out.write_overflow(rest)?) };
        let mut body = Vec::with_capacity(local.len() + 22);
        put_varint(&mut body, record.len() as u64);
        if let Some(rowid) = rowid {
            put_varint(&mut body, rowid.cast_unsigned());
        }
        body.extend_from_slice(local);
        body.extend(overflow.into_iter().flat_map(u32::to_be_bytes));
        self.push(out, 0, Cell { child: None, body, overflow })?;
        self.last_rowid = rowid;
        Ok(())
    }

    fn push(&mut self, out: &mut Output<'_, '_>, height: usize, cell: Cell) -> Checked<()> {
        let Some(level) = self.levels.get_mut(height) else {
            self.levels.push(Level::default());
            return self.push(out, height, cell);
        };
        let bytes = 2 + cell.size();
        if header_bytes(height == 0) + level.bytes + bytes <= out.layout.usable {
            level.cells.push(cell);
            level.bytes += bytes;
            return Ok(());
        }
        let mut cells = std::mem::replace(level, Level { cells: vec![cell], bytes }).cells;
        let divider = match self.last_rowid {
            Some(rowid) if height == 0 => {
                let mut body = Vec::new();
                put_varint(&mut body, rowid.cast_unsigned());
                Cell { child: None, body, overflow: None }
            }
            // All other pages hold several cells. The last one moves up, and leaves its child as the right one.
            _ => cells.pop().ok_or("expected a cell that fits a page")?,
        };
        let full = out.write_node(self.last_rowid.is_some(), &cells, divider.child)?;
        self.push(out, height + 1, Cell { child: Some(full), ..divider })
    }

    /// Writes the last page of each level below the root, and returns the root's image.
    pub fn finish(mut self, out: &mut Output<'_, '_>, root: u32, is_table: bool) -> Checked<Vec<u8>> {
        let top = self.levels.pop().unwrap_or_default();
        let mut right = None;
        for level in self.levels {
            right = Some(out.write_node(is_table, &level.cells, right)?);
        }
        if root == 1 && header::BYTES + header_bytes(right.is_none()) + top.bytes > out.layout.usable {
            let only = out.write_node(is_table, &top.cells, right)?;
            return Ok(out.image(root, is_table, &[], Some(only)));
        }
        Ok(out.image(root, is_table, &top.cells, right))
    }
}
