//! Check of a database's b-trees, page by page. Its rules hold for every database that SQLite has written,
//! whatever its release, schema and extensions. SQLite's own checks are not used: they need a schema that
//! they can read, and complain of harmless things too.
//!
//! No page has two uses. Within a page, cells, free blocks and fragments cover the content once. Rowids
//! grow, leaves are at one depth, and records are as long as their headers say. The values of rows are not
//! checked.

use std::fmt::Display;
use std::sync::Arc;

use crate::pages::pending_page;

/// Size of the database file's header.
const HEADER_BYTES: usize = 100;
/// Depth limit of SQLite's cursors.
const DEPTH_MAX: usize = 20;
/// Column of the schema with the first page of a table or index.
const ROOT_PAGE: usize = 3;

/// Uses of pages, as the pointer map of a database with auto-vacuum numbers them.
const ROOT: u32 = 1;
const FREE: u32 = 2;
const OVERFLOW_FIRST: u32 = 3;
const OVERFLOW: u32 = 4;
const NODE: u32 = 5;

type Checked<T> = Result<T, String>;

/// Reads one of the pages, which may be on disk.
pub type ReadPage<'a, P> = dyn Fn(&P) -> Checked<Arc<[u8]>> + 'a;

/// Checks all pages of a database. Returns how many have no use, which only wastes room: a table that is deleted
/// from the schema by hand leaves such.
///
/// # Errors
/// The first damage: the page, what was expected there, and what was found.
pub fn check<P>(pages: &[P], page_size: u32, read: &ReadPage<'_, P>) -> Checked<usize> {
    let (mut walk, roots) = read_schema(pages, page_size, read)?;
    for root in roots {
        let root = u32::try_from(root).map_err(|_| unlike(1, "page numbers in the schema", root))?;
        walk.tree(root, &mut |payload| payload.check())?;
    }
    Ok(walk.unused())
}

/// Whether the schema table is sound, but names a root page that does not exist, is free, or is named twice. That is
/// what a wrong edit through `writable_schema` leaves.
pub fn has_wrong_root<P>(pages: &[P], page_size: u32, read: &ReadPage<'_, P>) -> bool {
    read_schema(pages, page_size, read).is_ok_and(|(mut walk, roots)| {
        roots.into_iter().any(|root| {
            let used = usize::try_from(root).ok().and_then(|root| walk.used.get_mut(root.wrapping_sub(1)));
            used.is_none_or(|used| std::mem::replace(used, true))
        })
    })
}

/// Checks the freelist and the schema table. Returns the walk so far, and the root pages of all other trees.
fn read_schema<'a, P>(
    pages: &'a [P],
    page_size: u32,
    read: &'a ReadPage<'a, P>,
) -> Checked<(Walk<'a, P>, Vec<i64>)> {
    let first = Page { no: 1, bytes: pages.first().map_or_else(|| Ok(Arc::default()), read)? };
    let usable = (page_size as usize).saturating_sub(first.number(20, 1)? as usize);
    if usable < 480 {
        return Err(unlike(1, "480 usable bytes a page at least", usable));
    }
    let has_map = first.u32(52)? != 0;
    let pending = pending_page(page_size).0;
    let mut walk = Walk { pages, read, usable, pending, has_map, used: vec![false; pages.len()] };
    walk.free_list(first.u32(32)?, first.u32(36)?)?;
    let mut roots = Vec::new();
    walk.tree(1, &mut |payload| {
        roots.extend(payload.integer(ROOT_PAGE)?.filter(|root| *root != 0));
        Ok(())
    })?;
    Ok((walk, roots))
}

fn unlike(page: u32, expected: &str, found: impl Display) -> String {
    format!("page {page}: {expected} expected, found {found}")
}

struct Walk<'a, P> {
    pages: &'a [P],
    read: &'a ReadPage<'a, P>,
    /// Bytes of a page without the reserved ones at its end.
    usable: usize,
    /// The page where SQLite locks the file, which holds nothing.
    pending: u32,
    has_map: bool,
    used: Vec<bool>,
}

/// Steps that are left in the visit of a tree, the next one last.
enum Step {
    Page {
        no: u32,
        parent: u32,
        depth: usize,
    },
    /// The largest rowid allowed on the pages before.
    Bound(i64),
}

/// Content of a page beside payloads.
struct Node {
    is_table: bool,
    children: Vec<u32>,
    /// In tables: the rowids of a leaf, else the bounds of all children but the last.
    rowids: Vec<i64>,
}

impl<P> Walk<'_, P> {
    /// Returns the content of a page and marks it as used. An error if it is used already.
    fn take(&mut self, no: u32, by: u32, kind: u32) -> Checked<Page> {
        let at = (no as usize).wrapping_sub(1);
        let (Some(page), Some(used)) = (self.pages.get(at), self.used.get_mut(at)) else {
            return Err(unlike(by, "a page of the database", no));
        };
        if std::mem::replace(used, true) || no == self.pending {
            return Err(unlike(by, "a page not used elsewhere", no));
        }
        if self.has_map && no > 1 {
            let map = self.map_page(no);
            let parent = if matches!(kind, ROOT | FREE) { 0 } else { by };
            let bytes = self.pages.get(map as usize - 1).map_or_else(|| Ok(Arc::default()), self.read)?;
            let entry = Page { no: map, bytes };
            let place = (no as usize).wrapping_sub(map as usize + 1).wrapping_mul(5);
            if map == no || (entry.number(place, 1)?, entry.u32(place + 1)?) != (kind, parent) {
                return Err(unlike(map, &format!("use {kind} by page {parent} of page {no}"), "another"));
            }
        }
        Ok(Page { no, bytes: (self.read)(page)? })
    }

    /// The page of the pointer map with the entry of this page; it may be the page itself.
    fn map_page(&self, no: u32) -> u32 {
        let group = u32::try_from(self.usable / 5 + 1).unwrap_or(u32::MAX);
        let map = (no - 2) / group * group + 2;
        map + u32::from(map == self.pending)
    }

    fn free_list(&mut self, first: u32, expected: u32) -> Checked<()> {
        let (mut trunk, mut before, mut found) = (first, 1, 0_u32);
        while trunk != 0 {
            let page = self.take(trunk, before, FREE)?;
            let leaves = page.u32(4)?;
            if leaves as usize > self.usable / 4 - 2 {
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

    /// Visits the tree in the order of its keys; `visit` gets all payloads.
    fn tree(&mut self, root: u32, visit: &mut dyn FnMut(&Payload<'_>) -> Checked<()>) -> Checked<()> {
        let mut steps = vec![Step::Page { no: root, parent: 1, depth: 0 }];
        let (mut last, mut leaf_depth, mut kind) = (None, None, None);
        while let Some(step) = steps.pop() {
            let (no, parent, depth) = match step {
                Step::Page { no, parent, depth } => (no, parent, depth),
                Step::Bound(bound) if last.is_none_or(|last| last <= bound) => {
                    last = Some(bound);
                    continue;
                }
                Step::Bound(bound) => return Err(unlike(root, "rowids in order", bound)),
            };
            let page = self.take(no, parent, if depth == 0 { ROOT } else { NODE })?;
            let Node { is_table, children, rowids } = self.node(&page, visit)?;
            if *kind.get_or_insert(is_table) != is_table {
                return Err(unlike(no, "a page of the same kind as its parent", "another"));
            }
            if children.is_empty() {
                if *leaf_depth.get_or_insert(depth) != depth {
                    return Err(unlike(no, "all leaves at the same depth", depth));
                }
                for rowid in rowids {
                    if last.is_some_and(|last| last >= rowid) {
                        return Err(unlike(no, "rowids in order", rowid));
                    }
                    last = Some(rowid);
                }
            } else if depth >= DEPTH_MAX {
                return Err(unlike(no, "20 levels at most", "more"));
            } else {
                let mut bounds = rowids.into_iter().map(Step::Bound);
                let begin = steps.len();
                for child in children {
                    steps.push(Step::Page { no: child, parent: no, depth: depth + 1 });
                    steps.extend(bounds.next());
                }
                steps.get_mut(begin..).unwrap_or_default().reverse();
            }
        }
        Ok(())
    }

    /// Reads a page of a tree.
    fn node(&mut self, page: &Page, visit: &mut dyn FnMut(&Payload<'_>) -> Checked<()>) -> Checked<Node> {
        let no = page.no;
        let begin = if no == 1 { HEADER_BYTES } else { 0 };
        let (is_leaf, is_table) = match page.number(begin, 1)? {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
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
        let mut node = Node { is_table, children: Vec::new(), rowids: Vec::new() };
        let mut spans = Vec::with_capacity(count);
        for cell in 0..count {
            let start = page.size(pointers + 2 * cell)?;
            let mut at = start;
            if !is_leaf {
                node.children.push(page.u32(at)?);
                at += 4;
            }
            let len = if is_leaf || !is_table { Some(page.varint(&mut at)?) } else { None };
            if is_table {
                node.rowids.push(page.varint(&mut at)?.cast_signed());
            }
            if let Some(len) = len {
                let payload = self.payload(page, &mut at, len, is_table)?;
                visit(&payload).map_err(|text| format!("page {no}: cell {cell}: {text}"))?;
            }
            spans.push((start, at.max(start + 4)));
        }
        if !is_leaf {
            node.children.push(page.u32(begin + 8)?);
        }
        let mut free = page.size(begin + 1)?;
        while free != 0 {
            let next = page.size(free)?;
            spans.push((free, free + page.size(free + 2)?.max(4)));
            if next != 0 && next <= free {
                return Err(unlike(no, "free blocks in order", next));
            }
            free = next;
        }
        self.covered_once(no, content, spans, page.number(begin + 7, 1)? as usize)?;
        Ok(node)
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
        spans.push((self.usable, self.usable));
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

    /// The payload of a cell; its overflow pages are marked as used.
    fn payload<'p>(
        &mut self,
        page: &'p Page,
        at: &mut usize,
        len: u64,
        is_table: bool,
    ) -> Checked<Payload<'p>> {
        let (all, rest) = (self.usable, self.usable as u64 - 4);
        let least = (all - 12) * 32 / 255 - 23;
        let most = if is_table { all - 35 } else { (all - 12) * 64 / 255 - 23 };
        let mut here = most;
        if len <= most as u64 {
            here = usize::try_from(len).unwrap_or(most);
        } else {
            let even = least as u64 + (len - least as u64) % rest;
            here = if even <= here as u64 { usize::try_from(even).unwrap_or(least) } else { least };
        }
        let local = page.part(*at, here)?;
        *at += here;
        let mut payload = Payload { len, local, more: Vec::new() };
        let mut left = len - here as u64;
        if left == 0 {
            return Ok(payload);
        }
        let (mut next, mut before, mut kind) = (page.u32(*at)?, page.no, OVERFLOW_FIRST);
        *at += 4;
        while left > 0 {
            let page = self.take(next, before, kind)?;
            let here = left.min(rest);
            let len = usize::try_from(here).unwrap_or(all);
            page.part(4, len)?;
            left -= here;
            (before, kind) = (next, OVERFLOW);
            next = page.u32(0)?;
            payload.more.push((page, len));
        }
        if next == 0 {
            Ok(payload)
        } else {
            Err(unlike(before, "the end of a payload", format!("page {next}")))
        }
    }

    fn unused(&self) -> usize {
        let is_reserved = |no: u32| no == self.pending || (self.has_map && self.map_page(no) == no);
        (1..).zip(&self.used).filter(|(no, used)| !**used && !is_reserved(*no)).count()
    }
}

/// A record, which may be spread over several pages.
struct Payload<'a> {
    len: u64,
    local: &'a [u8],
    /// Overflow pages, and how many bytes each has.
    more: Vec<(Page, usize)>,
}

impl Payload<'_> {
    fn bytes(&self) -> impl Iterator<Item = u8> {
        let more = self.more.iter().flat_map(|(page, len)| page.part(4, *len).unwrap_or_default());
        self.local.iter().chain(more).copied()
    }

    /// Checks that the header gives the length of each column, and of itself.
    fn check(&self) -> Checked<()> {
        self.column(usize::MAX).map(drop)
    }

    /// Type and position of a column, if the record has that many.
    fn column(&self, wanted: usize) -> Checked<Option<(u64, u64)>> {
        let (mut bytes, mut read, mut found) = (self.bytes(), 0, None);
        let header = next_varint(&mut bytes, &mut read)?;
        let mut end = header;
        let mut column = 0;
        while read < header {
            let kind = next_varint(&mut bytes, &mut read)?;
            if column == wanted {
                found = Some((kind, end));
            }
            end = end.saturating_add(match kind {
                0 | 8..=11 => 0,
                1..=4 => kind,
                5 => 6,
                6 | 7 => 8,
                _ => (kind - 12) / 2,
            });
            column += 1;
        }
        if (read, end) == (header, self.len) {
            return Ok(found);
        }
        Err(format!("a record of {} bytes expected, found {end}", self.len))
    }

    /// The integer in a column; `None` for other types.
    fn integer(&self, column: usize) -> Checked<Option<i64>> {
        let Some((kind, place)) = self.column(column)? else { return Ok(None) };
        let len = match kind {
            1..=4 => kind,
            5 => 6,
            6 => 8,
            9 => return Ok(Some(1)),
            _ => return Ok(None),
        };
        let place = usize::try_from(place).unwrap_or(usize::MAX);
        let bytes = self.bytes().skip(place).take(usize::try_from(len).unwrap_or_default());
        Ok(Some(bytes.fold(0, |value, byte| value << 8 | i64::from(byte))))
    }
}

/// A page, whose reads never go beyond its end.
struct Page {
    no: u32,
    bytes: Arc<[u8]>,
}

impl Page {
    fn part(&self, at: usize, len: usize) -> Checked<&[u8]> {
        let found = at.checked_add(len).and_then(|end| self.bytes.get(at..end));
        found.ok_or_else(|| unlike(self.no, &format!("{len} bytes at byte {at}"), "its end"))
    }

    fn number(&self, at: usize, len: usize) -> Checked<u32> {
        Ok(self.part(at, len)?.iter().fold(0, |value, byte| value << 8 | u32::from(*byte)))
    }

    fn u32(&self, at: usize) -> Checked<u32> {
        self.number(at, 4)
    }

    /// Reads a position or a length within the page.
    fn size(&self, at: usize) -> Checked<usize> {
        Ok(self.number(at, 2)? as usize)
    }

    fn varint(&self, at: &mut usize) -> Checked<u64> {
        let mut read = 0;
        let mut bytes = self.bytes.get(*at..).unwrap_or_default().iter().copied();
        let value = next_varint(&mut bytes, &mut read).map_err(|text| format!("page {}: {text}", self.no))?;
        *at += usize::try_from(read).unwrap_or_default();
        Ok(value)
    }
}

/// Reads SQLite's variable-length integer: seven bits a byte, the highest first; the ninth has eight.
fn next_varint(bytes: &mut impl Iterator<Item = u8>, read: &mut u64) -> Checked<u64> {
    let mut value = 0;
    for at in 1..=9 {
        let byte = bytes.next().ok_or("a number expected, found the end")?;
        *read += 1;
        if at == 9 {
            return Ok(value << 8 | u64::from(byte));
        }
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            break;
        }
    }
    Ok(value)
}

#[cfg(test)]
mod tests;
