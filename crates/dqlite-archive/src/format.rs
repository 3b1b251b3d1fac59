//! The bytes of an archive, without I/O. All numbers are little-endian.
//!
//! An object is a header and a body. `header` has the first, `body` compresses, encrypts and checks the second, and
//! `payload` has what a body holds.

pub mod body;
pub mod header;
pub mod payload;

use std::fmt;

use dqlite_wire::follow::Position;

pub use self::body::{Decrypt, Encrypt};

const CLOCK_DIFFERENCE_MAX_US: u64 = 60_000_000;

/// A state of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub position: Position,
    /// The time by which it was committed, in microseconds since 1970.
    pub time_us: u64,
}

impl Moment {
    /// Whether its time must be wrong, since this later state has a much earlier one. The nodes' clocks may differ a little.
    pub(crate) fn is_misdated(self, later: Self) -> bool {
        self.time_us.saturating_sub(later.time_us) > CLOCK_DIFFERENCE_MAX_US
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (position {})", crate::time::show(self.time_us), self.position)
    }
}

/// Why an object cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub enum Flaw {
    /// What is wrong with its bytes.
    Damaged(&'static str),
    /// It is intact, and needs a key or a later release.
    Unreadable(String),
}

const TRUNCATED: Flaw = Flaw::Damaged("it is truncated");

/// The bytes that were not read yet.
pub struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    fn bytes(&mut self, length: usize) -> Result<&'a [u8], Flaw> {
        self.0.split_off(..length).ok_or(TRUNCATED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Flaw> {
        self.bytes(N)?.try_into().map_err(|_| TRUNCATED)
    }

    fn u8(&mut self) -> Result<u8, Flaw> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Result<u16, Flaw> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, Flaw> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, Flaw> {
        self.array().map(u64::from_le_bytes)
    }

    fn position(&mut self) -> Result<Position, Flaw> {
        self.array().map(Position::from_bytes)
    }
}

/// Decodes the bytes at each layer, since a fuzzer does not get past checksums. Returns how many layers took them.
#[must_use]
pub fn decode_any(bytes: &[u8]) -> usize {
    let checked = [bytes, &body::checksum(bytes).to_le_bytes()].concat();
    let items = |mut rest: Cursor<'_>| {
        let mut decoder = payload::Decoder::default();
        while !rest.0.is_empty() {
            decoder.item(&mut rest)?.into_event(|_, _| Ok(())).ok();
        }
        Ok::<(), Flaw>(())
    };
    let mut payload = Cursor(bytes);
    let layers = [
        header::RecordHeader::decode(&checked).is_ok(),
        body::open(&checked, 0, None).is_ok(),
        payload::decode_ends(&mut payload, 0).and_then(|_| items(payload)).is_ok(),
    ];
    layers.into_iter().filter(|is_valid| *is_valid).count()
}
