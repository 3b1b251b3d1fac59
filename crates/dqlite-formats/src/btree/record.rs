//! Records: the payloads of cells. Their header has the type, and so the length, of each column.

use std::ops::Range;

use crate::btree::Checked;
use crate::btree::page::{Page, next_varint, put_varint};

/// Column of the schema table with the first page of a table or index.
const ROOT_PAGE: usize = 3;

/// The type of an integer of eight bytes.
const INTEGER_8: u64 = 6;

/// A record, which may be spread over several pages.
pub struct Record<'a> {
    pub len: usize,
    /// The start of the record, which is stored in its cell.
    pub local: &'a [u8],
    /// The record's overflow pages, and its byte range in each.
    pub overflow: Vec<(Page, Range<usize>)>,
}

/// A column of a record.
struct Column {
    kind: u64,
    /// The byte range of its serial type in the record.
    in_header: Range<usize>,
    value: Range<usize>,
}

impl Record<'_> {
    fn overflow_parts(&self) -> impl Iterator<Item = &[u8]> {
        self.overflow.iter().map(|(page, range)| page.bytes.split_at(range.end).0.split_at(range.start).1)
    }

    fn bytes(&self) -> impl Iterator<Item = u8> {
        self.local.iter().chain(self.overflow_parts().flatten()).copied()
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len);
        bytes.extend_from_slice(self.local);
        self.overflow_parts().for_each(|part| bytes.extend_from_slice(part));
        bytes
    }

    /// Checks that the lengths in the header add up to the length of the record.
    pub fn check(&self) -> Checked<()> {
        self.column(usize::MAX).map(drop)
    }

    /// A column, if the record has that many.
    fn column(&self, wanted: usize) -> Checked<Option<Column>> {
        // Most records have no overflow pages, and a slice is much faster to read than a chain.
        if self.overflow.is_empty() {
            self.column_in(self.local.iter().copied(), wanted)
        } else {
            self.column_in(self.bytes(), wanted)
        }
    }

    fn column_in(&self, mut bytes: impl Iterator<Item = u8>, wanted: usize) -> Checked<Option<Column>> {
        let mut read = 0;
        let mut found = None;
        let header = usize::try_from(next_varint(&mut bytes, &mut read)?).unwrap_or(usize::MAX);
        let mut end = header;
        let mut column = 0;
        while read < header {
            let kind_at = read;
            let value_at = end;
            let kind = next_varint(&mut bytes, &mut read)?;
            end = end.saturating_add(value_bytes(kind));
            if column == wanted {
                found = Some(Column { kind, in_header: kind_at..read, value: value_at..end });
            }
            column += 1;
        }
        if (read, end) == (header, self.len) {
            return Ok(found);
        }
        Err(format!("expected a record of {} bytes, found {end}", self.len))
    }

    /// The root page that a row of the schema table names.
    pub fn root(&self) -> Checked<Root> {
        let Some(Column { kind, value, .. }) = self.column(ROOT_PAGE)? else { return Ok(Root::None) };
        let bytes = self.bytes().skip(value.start).take(value.len());
        Ok(match kind {
            0 | 8 => Root::None,
            9 => Root::Page(1),
            1..=INTEGER_8 => match bytes.fold(0, |value, byte| value << 8 | i64::from(byte)) {
                0 => Root::None,
                page => Root::Page(page),
            },
            _ => Root::NoInteger,
        })
    }

    /// A row of the schema table, with another root page.
    pub fn with_root(&self, root: u32) -> Checked<Vec<u8>> {
        let column = self.column(ROOT_PAGE)?.ok_or("expected a root page")?;
        let bytes = self.to_vec();
        let mut kind = Vec::new();
        put_varint(&mut kind, INTEGER_8);
        // A longer form of the same number, so that the header keeps its length.
        let padding = vec![0x80; column.in_header.len() - kind.len()];
        let part = |range: Range<usize>| bytes.get(range).ok_or("expected a column within its record");
        let between = part(column.in_header.end..column.value.start)?;
        let before = part(0..column.in_header.start)?;
        let after = part(column.value.end..bytes.len())?;
        Ok([before, &padding, &kind, between, &u64::from(root).to_be_bytes(), after].concat())
    }
}

/// The length of a value with this serial type.
pub fn value_bytes(kind: u64) -> usize {
    const FIXED: [usize; 12] = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0, 0, 0];
    let fixed = usize::try_from(kind).ok().and_then(|kind| FIXED.get(kind).copied());
    fixed.unwrap_or_else(|| usize::try_from((kind - 12) / 2).unwrap_or(usize::MAX))
}

/// The root page in a row of the schema table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Root {
    /// Views, triggers and virtual tables have no tree.
    None,
    Page(i64),
    /// A value of another type. SQLite converts some of these to numbers.
    NoInteger,
}
