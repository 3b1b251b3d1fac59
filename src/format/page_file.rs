//! Header of the page file. It is in slot 0, within one sector; all other slots hold page images and nothing else.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8, 8 | `DQLPAGES`; format 1 |
//! | 8 | id of the file |
//! | 8, 8 | the first generation whose pages are there, and the one after the last |
//! | 8 | checksum of all before |
//!
//! Each new page table gets the next generation. So the loader detects a page file that was copied before its snapshot
//! was taken, or after that snapshot's slots were freed.

use std::ops::Range;

use super::names::PAGES;
use super::page_table::PageTable;
use super::{Class, FormatError};
use crate::base::crc::checksum;
use crate::base::{Reader, SLOT_BYTES, Writer, slot_offset};

const MAGIC: [u8; 8] = *b"DQLPAGES";
const FORMAT: u64 = 1;

/// The length of a header.
pub const HEADER_BYTES: usize = 48;

/// The header in slot 0 of the page file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageFileHeader {
    pub id: u64,
    /// The generations of the page tables whose pages are in the file. If the range is empty, the content is not
    /// needed.
    pub generations: Range<u64>,
}

impl PageFileHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::with_capacity(HEADER_BYTES);
        writer.bytes(&MAGIC).u64(FORMAT).u64(self.id).u64(self.generations.start).u64(self.generations.end);
        let sum = checksum(0, writer.as_slice());
        writer.u64(sum.into());
        writer.into_bytes()
    }

    /// Decodes the header at the start of `bytes`; `None` if there is no valid one.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.get(16..)?);
        let mut field = || reader.u64("").ok();
        let header = Self { id: field()?, generations: field()?..field()? };
        bytes.starts_with(&header.encode()).then_some(header)
    }
}

/// Checks that a page file with this header and length has the pages of the table.
///
/// # Errors
/// What was expected of the file, and what was found.
pub fn check(header: Option<&PageFileHeader>, len: u64, table: &PageTable) -> Result<(), FormatError> {
    let needed = table.slots().max().map_or(0, |last| slot_offset(last) + SLOT_BYTES as u64);
    let text = match header {
        None if len == 0 => "missing or empty".to_owned(),
        Some(header) if header.generations.is_empty() => "missing or empty".to_owned(),
        None => "expected the header of a page file, found other bytes".to_owned(),
        Some(PageFileHeader { id, .. }) if *id != table.file_id => {
            format!("expected id {:016x}, found {id:016x}: it belongs to another node", table.file_id)
        }
        Some(PageFileHeader { generations, .. }) if !generations.contains(&table.generation) => format!(
            "expected generation {}, found {} to {}: it was copied at a different time",
            table.generation,
            generations.start,
            generations.end.saturating_sub(1)
        ),
        Some(_) if len < needed => format!("expected at least {needed} bytes, found {len}"),
        Some(_) => return Ok(()),
    };
    Err(FormatError::new(Class::Corrupt, format!("file '{PAGES}': {text}")))
}
