//! Position: the name of one committed state of a cluster.

use core::fmt;
use core::hash::{Hash, Hasher};
use core::str::FromStr;

/// The state of all databases after one log entry. Its text is `HISTORY-TERM-INDEX-CHECK`.
///
/// Positions are equal if history, term and index are. Within one history, the index orders them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The cluster's identity, which a restore or a recovery replaces; 0 while the cluster has none.
    pub history: u64,
    pub term: u64,
    pub index: u64,
    /// A fingerprint of the entry, or 0 if it is unknown. It exposes a cluster that was put back to an earlier state
    /// with the same identity, for example from a copy of its disks.
    pub check: u32,
}

impl Position {
    /// Length of the binary form.
    pub const BYTES: usize = 32;

    /// A position without a fingerprint.
    pub const fn new(history: u64, term: u64, index: u64) -> Self {
        Self { history, term, index, check: 0 }
    }

    /// The binary form: the four fields as little-endian words.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let words = [self.history, self.term, self.index, self.check.into()];
        bytes.as_chunks_mut().0.iter_mut().zip(words).for_each(|(to, word)| *to = word.to_le_bytes());
        bytes
    }

    /// Decodes the binary form. The last four bytes are ignored.
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let mut words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let mut next = || words.next().unwrap_or(0);
        let history = next();
        let term = next();
        let index = next();
        Self { history, term, index, check: u32::try_from(next() & 0xffff_ffff).unwrap_or(0) }
    }

    fn key(&self) -> (u64, u64, u64) {
        (self.history, self.term, self.index)
    }
}

impl PartialEq for Position {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Position {}

impl Hash for Position {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}-{:08x}", self.history, self.term, self.index, self.check)
    }
}

/// The error for a text that is not a valid position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidPosition;

impl fmt::Display for InvalidPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a position such as 5f0c81d2a47be390-3-1207-9c41e07b")
    }
}

impl core::error::Error for InvalidPosition {}

impl FromStr for Position {
    type Err = InvalidPosition;

    /// All four fields are required, so that a truncated text never names another entry.
    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let mut fields = text.split('-');
        let mut number = |radix: u32, digits: Option<usize>| {
            let field = fields.next().filter(|field| digits.is_none_or(|digits| field.len() == digits));
            let field = field.filter(|field| field.chars().all(|digit| digit.is_digit(radix)));
            field.and_then(|field| u64::from_str_radix(field, radix).ok()).ok_or(InvalidPosition)
        };
        let history = number(16, Some(16))?;
        let term = number(10, None)?;
        let index = number(10, None)?;
        let check = u32::try_from(number(16, Some(8))?).map_err(|_| InvalidPosition)?;
        if fields.next().is_some() { Err(InvalidPosition) } else { Ok(Self { history, term, index, check }) }
    }
}
