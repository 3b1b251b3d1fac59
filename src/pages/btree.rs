//! B-tree check: which pages SQLite may read in place.
//!
//! SQLite relies on readable memory after each page. If a cell or a record of a damaged page claims to be longer than
//! it is, SQLite reads some bytes past the end before it notices; older releases up to a quarter of a page. Its own
//! buffers have padding for that. Ours have none, since it would make every page 6 % larger. So a page is *lent*, which
//! means that SQLite reads it in place through `xFetch`, only if all its cells and records end within it. SQLite copies
//! all other pages into a buffer of its own.

/// A bound for how far SQLite reads past an inconsistent record, in bytes. SQLite's own figure is 74.
const RECORD_REACH: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    TableInner,
    TableLeaf,
    IndexInner,
    IndexLeaf,
}

/// Whether SQLite reads nothing past the end of this page. The check is not valid for page 1, nor for databases that
/// reserve bytes at the end of their pages.
pub(super) fn ends_within(page: &[u8]) -> bool {
    let (kind, header) = match page.first() {
        Some(2) => (Kind::IndexInner, 12),
        Some(5) => (Kind::TableInner, 12),
        Some(10) => (Kind::IndexLeaf, 8),
        Some(13) => (Kind::TableLeaf, 8),
        // An overflow page or a free one: copied by its length, and refused where a b-tree is expected.
        _ => return true,
    };
    let places = page.get(3..5).and_then(|count| page.get(header..)?.get(..2 * number(count)));
    let local = Local::new(kind, page.len());
    places.is_some_and(|places| {
        places
            .as_chunks::<2>()
            .0
            .iter()
            .all(|at| page.get(number(at)..).and_then(|cell| end(kind, &local, cell)).is_some())
    })
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// The bytes after a cell in its page, if the cell and all that SQLite reads for it end there.
fn end<'a>(kind: Kind, local: &Local, cell: &'a [u8]) -> Option<&'a [u8]> {
    // A cell occupies at least 4 bytes, even if its content is shorter.
    let _shortest = cell.get(..4)?;
    let (len, rest) = match kind {
        Kind::TableInner => return skip_row_number(cell.get(4..)?),
        Kind::IndexInner => short_number(cell.get(4..)?)?,
        Kind::IndexLeaf => short_number(cell)?,
        Kind::TableLeaf => {
            let (len, rest) = short_number(cell)?;
            (len, skip_row_number(rest)?)
        }
    };
    let (record, rest) = rest.split_at_checked(local.of(len))?;
    // The number of the first overflow page.
    let rest = if record.len() < len { rest.get(4..)? } else { rest };
    (rest.len() >= RECORD_REACH || record_len(record) == Some(len)).then_some(rest)
}

/// Skips the varint of a rowid: nine bytes at most, of which the ninth is always the last.
fn skip_row_number(bytes: &[u8]) -> Option<&[u8]> {
    let before_last = bytes.iter().take(8).take_while(|byte| **byte >= 0x80).count();
    bytes.get(before_last + 1..)
}

/// Decodes the varint of a length or a serial type, and returns the bytes after it.
fn short_number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = 0u32;
    for (at, byte) in bytes.iter().enumerate() {
        // A number of more than 32 bits is read differently in different places of SQLite.
        number = number.checked_mul(0x80)? | u32::from(byte & 0x7f);
        if *byte < 0x80 {
            return Some((usize::try_from(number).ok()?, bytes.get(at + 1..)?));
        }
        if at == 4 {
            break;
        }
    }
    None
}

/// The length of a record by its header, if the header is complete.
fn record_len(record: &[u8]) -> Option<usize> {
    let (header, _) = short_number(record)?;
    let (_, mut types) = short_number(record.get(..header)?)?;
    // SQLite reads the first column's type without checking the header's length.
    let _first = types.first()?;
    let mut len = header;
    while !types.is_empty() {
        let (kind, rest) = short_number(types)?;
        let value = match kind {
            0 | 8 | 9 => 0,
            1..=4 => kind,
            5 => 6,
            6 | 7 => 8,
            10 | 11 => return None,
            _ => (kind - 12) / 2,
        };
        len = len.checked_add(value)?;
        types = rest;
    }
    Some(len)
}

/// The part of a record in its cell; the rest is on overflow pages.
struct Local {
    max: usize,
    /// The smallest part in the cell of a record with overflow pages.
    min: usize,
    overflow_page: usize,
}

impl Local {
    fn new(kind: Kind, page: usize) -> Self {
        let share = |part: usize| (page.saturating_sub(12) * part / 255).saturating_sub(23);
        let max = if kind == Kind::TableLeaf { page.saturating_sub(35) } else { share(64) };
        Self { max, min: share(32), overflow_page: page.saturating_sub(4).max(1) }
    }

    fn of(&self, len: usize) -> usize {
        if len <= self.max {
            return len;
        }
        // The cell keeps just enough bytes to leave the last overflow page full, if they fit.
        let filling = self.min + (len - self.min) % self.overflow_page;
        if filling <= self.max { filling } else { self.min }
    }
}

#[cfg(test)]
mod tests {
    use super::ends_within;

    /// A page of one cell, which is the last thing in it.
    fn page(kind: u8, cell: &[u8]) -> Vec<u8> {
        let mut page = vec![0; 512];
        page[0] = kind;
        page[4] = 1;
        let start = page.len() - cell.len();
        let place = if kind < 8 { 12 } else { 8 };
        page[place..place + 2].copy_from_slice(&u16::try_from(start).unwrap().to_be_bytes());
        page[start..].copy_from_slice(cell);
        page
    }

    #[test]
    fn a_page_whose_last_cell_ends_with_it_is_lent_and_one_that_leads_beyond_is_not() {
        // A record of 7 and a text of two letters: the length of the header, two types, two values.
        let record = [3, 1, 17, 7, b'a', b'b'];
        for (kind, before) in [(10, &[6][..]), (13, &[6, 0x81, 5]), (2, &[0, 0, 0, 9, 6])] {
            let cell = [before, &record].concat();
            assert!(ends_within(&page(kind, &cell)), "{kind}");
            let len = cell.len() - record.len() - if kind == 13 { 3 } else { 1 };
            for (at, byte, what) in [
                (len, 7, "a longer record"),
                (len, 0x86, "a length that goes on"),
                (len, 5, "a record that is shorter than its columns"),
                (cell.len() - 6, 0, "no header"),
                (cell.len() - 6, 1, "no columns"),
                (cell.len() - 6, 60, "a header that is longer than the record"),
                (cell.len() - 5, 6, "a longer number"),
                (cell.len() - 5, 10, "a type that is none"),
                (cell.len() - 4, 0x91, "a type that goes on in the values"),
                (cell.len() - 4, 19, "a longer text"),
            ] {
                let mut damaged = cell.clone();
                damaged[at] = byte;
                assert!(!ends_within(&page(kind, &damaged)), "{kind}: {what}");
            }
        }
        assert!(ends_within(&page(5, &[0, 0, 0, 9, 0x81, 5])));
        assert!(!ends_within(&page(5, &[0, 0, 0, 9, 0x81, 0x85])), "a row number that goes on");
        assert!(!ends_within(&page(10, &[2, 2, 0])), "a cell where none has room");
        assert!(ends_within(&page(1, &[0xff; 9])), "no b-tree");
    }

    #[test]
    fn cells_that_are_no_cells_and_pages_that_are_no_pages_are_not_lent() {
        let mut page = page(13, &[6, 5, 3, 1, 17, 7, b'a', b'b']);
        page[3] = 0xff;
        assert!(!ends_within(&page), "more cells than have room");
        page[3] = 0;
        page[8] = 0xff;
        assert!(!ends_within(&page), "a cell beyond the end");
        for len in [1, 4, 8] {
            assert!(!ends_within(&page[..len]), "{len} bytes");
        }
    }

    #[test]
    fn a_page_with_a_length_of_more_than_five_bytes_is_not_lent() {
        for (padding, is_lent) in [(4, true), (5, false)] {
            let cell = [&[0x80; 5][..padding], &[6, 3, 1, 17, 7, b'a', b'b']].concat();
            assert_eq!(ends_within(&page(10, &cell)), is_lent, "{padding}");
        }
    }
}
