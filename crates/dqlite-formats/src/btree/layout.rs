//! Layout: what the file format derives from the page size.

use crate::btree::header::pending_page;

/// Kinds of b-tree pages.
pub const INDEX_INTERIOR: u8 = 2;
pub const TABLE_INTERIOR: u8 = 5;
pub const INDEX_LEAF: u8 = 10;
pub const TABLE_LEAF: u8 = 13;

/// Page types in the pointer map of an auto-vacuum database.
pub const ROOT: u8 = 1;
pub const FREE: u8 = 2;
pub const OVERFLOW_FIRST: u8 = 3;
pub const OVERFLOW: u8 = 4;
pub const NODE: u8 = 5;

/// Bytes of an entry of the pointer map: the page type and the parent page.
pub const MAP_ENTRY_BYTES: usize = 5;

/// The minimum space that a cell occupies.
pub const CELL_BYTES_MIN: usize = 4;

/// The layout parameters of one database.
#[derive(Clone, Copy)]
pub struct Layout {
    /// Bytes of a page without the reserved ones at its end.
    pub usable: usize,
    /// The page where SQLite locks the file, which holds nothing.
    pub pending: u32,
    /// The database has auto-vacuum, and so a pointer map.
    pub has_map: bool,
}

impl Layout {
    pub fn new(page_size: u32, reserved: u32, has_map: bool) -> crate::btree::Checked<Self> {
        match page_size.saturating_sub(reserved) as usize {
            usable @ 480..=65536 => Ok(Self { usable, pending: pending_page(page_size), has_map }),
            usable => Err(crate::btree::unlike(1, "480 usable bytes a page at least", usable)),
        }
    }

    /// The pointer map page that covers page `no`, which must be at least 2. The result may be `no` itself.
    pub fn map_page(self, no: u32) -> u32 {
        let group = u32::try_from(self.usable / MAP_ENTRY_BYTES + 1).unwrap_or(u32::MAX);
        let map = (no - 2) / group * group + 2;
        map + u32::from(map == self.pending)
    }

    /// Whether this is the pending-byte page or a pointer map page.
    pub fn is_reserved(self, no: u32) -> bool {
        no == self.pending || (self.has_map && no > 1 && self.map_page(no) == no)
    }

    /// How many bytes of a payload stay in its cell; the rest goes to overflow pages.
    pub fn local_bytes(self, len: usize, is_table: bool) -> usize {
        let least = (self.usable - 12) * 32 / 255 - 23;
        let most = if is_table { self.usable - 35 } else { (self.usable - 12) * 64 / 255 - 23 };
        if len <= most {
            return len;
        }
        Some(least + (len - least) % (self.usable - 4)).filter(|even| *even <= most).unwrap_or(least)
    }
}
