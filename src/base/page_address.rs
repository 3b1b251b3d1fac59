//! Page address: where an evicted page lies in the page file.

use std::num::NonZeroU64;

use super::{crc, page_pool};

/// The size of a slot, and so of the pages that can be evicted.
pub const SLOT_BYTES: usize = page_pool::BUFFER_BYTES;

/// The slot of an image in the page file, from 1 on, and the checksum of the image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageAddress(NonZeroU64);

impl PageAddress {
    /// The address of this image in this slot; `None` for slot 0, which has the file's header.
    pub fn new(slot: u32, image: &[u8]) -> Option<Self> {
        Self::from_bits(u64::from(slot) << 32 | u64::from(crc::page_checksum(image)))
    }

    /// The reverse of [`Self::to_bits`]; `None` for slot 0.
    pub fn from_bits(bits: u64) -> Option<Self> {
        NonZeroU64::new(bits).map(Self).filter(|address| address.slot() > 0)
    }

    /// The slot in the upper half, the checksum in the lower one.
    pub fn to_bits(self) -> u64 {
        self.0.get()
    }

    pub fn slot(self) -> u32 {
        let [a, b, c, d, ..] = self.0.get().to_be_bytes();
        u32::from_be_bytes([a, b, c, d])
    }

    /// The same slot, for an image with this checksum.
    #[must_use]
    pub fn expecting(self, checksum: u32) -> Self {
        Self::from_bits(u64::from(self.slot()) << 32 | u64::from(checksum)).unwrap_or(self)
    }

    /// Whether `image` has the checksum of the one that was written here.
    pub fn fits(self, image: &[u8]) -> bool {
        self == self.expecting(crc::page_checksum(image))
    }

    /// Checks that `image` is the one that was written here.
    ///
    /// # Errors
    /// The expected and the found checksum.
    pub fn verify(self, image: &[u8]) -> Result<(), String> {
        let [.., a, b, c, d] = self.0.get().to_be_bytes();
        match (u32::from_be_bytes([a, b, c, d]), crc::page_checksum(image)) {
            (expected, found) if expected == found => Ok(()),
            (expected, found) => Err(format!("expected checksum {expected:08x}, found {found:08x}")),
        }
    }
}

/// The position of a slot in the page file, in bytes.
pub fn slot_offset(slot: u32) -> u64 {
    u64::from(slot) * SLOT_BYTES as u64
}

/// The size of `count` slots in bytes. It is a `u64` because the file can exceed `usize` on 32-bit systems.
pub fn bytes_of_slots(count: usize) -> u64 {
    count as u64 * SLOT_BYTES as u64
}
