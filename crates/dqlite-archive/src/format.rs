//! The binary format of an archive, without I/O. All numbers are little-endian.
//!
//! An object consists of a `header` and a `body`. The body is a `payload` that is compressed, optionally encrypted,
//! and checksummed.

pub mod body;
pub mod claim;
pub mod header;
pub mod payload;

use std::fmt;

use dqlite_formats::protocol::bytes::{DecodeError, Reader};
use dqlite_wire::follow::Position;

pub use self::body::{Decrypt, Encrypt};

const CLOCK_DIFFERENCE_MAX_US: u64 = 60_000_000;

/// Smaller steps back are ignored: the clocks of two leaders can differ by this much.
const CLOCK_STEP_MIN_US: u64 = 1_000_000;

/// Whether a clock was set back between two times, which are given in the order of the log.
pub fn is_step_back(first_us: u64, next_us: u64) -> bool {
    first_us.saturating_sub(next_us) > CLOCK_STEP_MIN_US
}

/// A state of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub position: Position,
    /// The time by which it was committed, in microseconds since 1970.
    pub time_us: u64,
}

impl Moment {
    /// Whether this moment's time must be wrong, because the `later` state has a much earlier time. It allows for
    /// some clock skew between nodes.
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
    /// The object is damaged in this way.
    Damaged(&'static str),
    /// The object is intact, but needs a key or a later release.
    Unreadable(String),
}

const TRUNCATED: Flaw = Flaw::Damaged("it is truncated");

impl From<DecodeError> for Flaw {
    fn from(_: DecodeError) -> Self {
        TRUNCATED
    }
}

/// Passes the bytes to each layer's decoder, since a fuzzer does not get past checksums. Returns how many accepted
/// them.
pub fn decode_any(bytes: &[u8]) -> usize {
    let checked = [bytes, &body::checksum(bytes).to_le_bytes()].concat();
    let items = |mut rest: Reader<'_>| {
        let mut decoder = payload::Decoder::default();
        while !rest.is_empty() {
            decoder.item(&mut rest)?.into_event(|_, _| Ok(())).ok();
        }
        Ok::<(), Flaw>(())
    };
    let mut payload = Reader::new(bytes);
    let layers = [
        header::RecordHeader::decode(&checked).is_ok(),
        claim::Claim::decode(&checked).is_ok(),
        body::open(&checked, 0, None).is_ok(),
        payload::decode_ends(&mut payload, 0).and_then(|_| items(payload)).is_ok(),
    ];
    layers.into_iter().filter(|is_valid| *is_valid).count()
}
