//! Bounds-checked reads from pages, and SQLite's variable-length integers.

use std::sync::Arc;

use crate::btree::{Checked, unlike};

pub struct Page {
    pub no: u32,
    pub bytes: Arc<[u8]>,
}

impl Page {
    #[inline(always)]
    pub fn part(&self, at: usize, len: usize) -> Checked<&[u8]> {
        let found = at.checked_add(len).and_then(|end| self.bytes.get(at..end));
        found.ok_or_else(|| self.too_short(at, len))
    }

    /// A function of its own, since [`Self::part`] is inlined several times for each cell.
    #[cold]
    fn too_short(&self, at: usize, len: usize) -> String {
        unlike(self.no, &format!("{len} bytes at byte {at}"), "its end")
    }

    pub fn byte(&self, at: usize) -> Checked<u8> {
        Ok(self.part(at, 1)?.first().copied().unwrap_or_default())
    }

    pub fn u32(&self, at: usize) -> Checked<u32> {
        Ok(crate::btree::header::number(self.part(at, 4)?, 0, 4))
    }

    /// Reads a position or a length within the page.
    #[inline(always)]
    pub fn size(&self, at: usize) -> Checked<usize> {
        Ok(crate::btree::header::number(self.part(at, 2)?, 0, 2) as usize)
    }

    #[inline(always)]
    pub fn varint(&self, at: &mut usize) -> Checked<u64> {
        let mut bytes = self.bytes.get(*at..).unwrap_or_default().iter().copied();
        next_varint(&mut bytes, at).map_err(|text| format!("page {}: {text}", self.no))
    }
}

/// Reads a variable-length integer: seven bits a byte, the highest first; the ninth has eight.
#[inline(always)]
pub fn next_varint(bytes: &mut impl Iterator<Item = u8>, read: &mut usize) -> Checked<u64> {
    let mut value = 0;
    for at in 1..=9 {
        let byte = bytes.next().ok_or("expected a number, found the end")?;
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

/// Appends a variable-length integer.
pub fn put_varint(out: &mut Vec<u8>, value: u64) {
    let [last, ..] = value.to_le_bytes();
    let (high, last) = if value >> 56 == 0 { (value >> 7, last & 0x7f) } else { (value >> 8, last) };
    let groups = if value >> 56 == 0 { (u64::BITS - high.leading_zeros()).div_ceil(7) } else { 8 };
    out.extend((0..groups).rev().map(|group| {
        let [low, ..] = (high >> (7 * group)).to_le_bytes();
        low | 0x80
    }));
    out.push(last);
}
