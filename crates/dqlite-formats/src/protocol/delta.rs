//! Deltas: the changed blocks of pages whose old images a client may have.

use std::ops::Range;

use crate::protocol::{DecodeError, PageNo, Reader, Writer};

/// A page has this many blocks of equal size. A mask has one bit for each, the lowest for the first.
pub const BLOCKS: usize = 64;
pub const ALL_BLOCKS: u64 = u64::MAX;

/// The byte ranges of a mask's blocks in a page, ascending.
fn blocks(mask: u64, page_size: usize) -> impl Iterator<Item = Range<usize>> {
    let size = page_size / BLOCKS;
    (0..BLOCKS).filter(move |at| mask >> at & 1 == 1).map(move |at| at * size..(at + 1) * size)
}

/// The changed blocks of one page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    page: PageNo,
    mask: u64,
    bytes: Vec<u8>,
}

impl Delta {
    /// The blocks of the new image that are in the mask.
    pub fn new(page: PageNo, mask: u64, image: &[u8]) -> Self {
        let parts: Vec<&[u8]> = blocks(mask, image.len()).filter_map(|block| image.get(block)).collect();
        Self { page, mask, bytes: parts.concat() }
    }

    pub fn page(&self) -> PageNo {
        self.page
    }

    /// Turns the old image into the new one.
    pub fn apply(&self, image: &mut [u8]) {
        let mut new = Reader::new(&self.bytes);
        for block in blocks(self.mask, image.len()) {
            let (Ok(new), Some(old)) = (new.take("block", block.len()), image.get_mut(block)) else { return };
            old.copy_from_slice(new);
        }
    }
}

/// Bytes of the list in a response. An empty one is left out.
pub(crate) fn encoded_len(deltas: &[Delta]) -> u64 {
    let each = deltas.iter().map(|delta| 16 + delta.bytes.len() as u64);
    if deltas.is_empty() { 0 } else { 8 + each.sum::<u64>() }
}

pub(crate) fn encode(deltas: &[Delta], w: &mut Writer) {
    if !deltas.is_empty() {
        w.u64(deltas.len() as u64);
    }
    for delta in deltas {
        w.u32(delta.page.0).u32(0).u64(delta.mask).bytes(&delta.bytes);
    }
}

pub(crate) fn decode(r: &mut Reader<'_>, page_size: u32) -> Result<Vec<Delta>, DecodeError> {
    let count = if r.rest().is_empty() { 0 } else { r.count("deltas", u64::MAX, 16)? };
    let delta = |_| {
        let page = PageNo(r.u32("page")?);
        r.u32("padding")?;
        let mask = r.u64("mask")?;
        let length = blocks(mask, page_size as usize).map(|block| block.len()).sum();
        Ok(Delta { page, mask, bytes: r.take("blocks", length)?.to_vec() })
    };
    (0..count).map(delta).collect()
}
