//! Mark of a batch: the index of its first entry, in three bytes of the entry header that C never reads.
//!
//! C does not set them either: they hold zeros, or whatever was in memory. So a mark is trusted only if other marks
//! ([`Mark::follows`]) or the file's name confirm it.

use crate::base::Index;

/// Set in every mark, so that none is zero.
const MARKED: u32 = 1 << 23;
/// Set where [`Before::Durable`] was true.
const DURABLE: u32 = 1 << 22;
/// The mask for the low bits of the index. They suffice, since a misplaced segment is never this far from its position.
const INDEX: u32 = DURABLE - 1;

/// The state of all bytes before a batch, in its segment and in earlier ones, when the batch was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// They were synced: a power failure cannot have lost any of them.
    Durable,
    /// Some were written by the same call: they may be missing although this batch is there.
    SameWrite,
}

/// The mark of a batch that this library wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark(u32);

impl Mark {
    /// The bytes for a batch whose first entry has this index; zeros, which mean no mark, if the index is unknown (0).
    pub(super) fn encode(first: Index, before: Before) -> [u8; 3] {
        let durable = if before == Before::Durable { DURABLE } else { 0 };
        let mark = if first == Index(0) { 0 } else { MARKED | durable | low_bits(first) };
        let [low, middle, high, _] = mark.to_le_bytes();
        [low, middle, high]
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let &[low, middle, high] = bytes else { return None };
        let mark = u32::from_le_bytes([low, middle, high, 0]);
        (mark & MARKED != 0).then_some(Self(mark))
    }

    /// Whether this batch can directly follow a batch of `count` entries with the mark `before`. Uninitialised bytes
    /// would not advance by the number of entries.
    pub fn follows(self, before: Self, count: u64) -> bool {
        let passed = (self.0 & INDEX).wrapping_sub(before.0 & INDEX) & INDEX;
        u64::from(passed) == count & u64::from(INDEX)
    }

    /// Whether all bytes before the batch were durable when it was written.
    pub fn follows_durable(self) -> bool {
        self.0 & DURABLE != 0
    }

    /// The index of the first entry: of all indexes with these bits, the one closest to `expected`.
    pub fn first(self, expected: Index) -> Index {
        let ahead = (self.0 & INDEX).wrapping_sub(low_bits(expected)) & INDEX;
        let behind = u64::from(INDEX) + 1 - u64::from(ahead);
        match expected.0.checked_sub(behind) {
            Some(index) if index > 0 && behind < u64::from(ahead) => Index(index),
            _ => Index(expected.0.saturating_add(ahead.into())),
        }
    }
}

fn low_bits(index: Index) -> u32 {
    let [a, b, c, ..] = index.0.to_le_bytes();
    u32::from_le_bytes([a, b, c, 0]) & INDEX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_tells_the_index_next_to_the_expected_one() {
        for first in [1, 2, 77, 4_194_303, 4_194_304, 4_194_305, 1 << 40] {
            for (before, durable) in [(Before::Durable, true), (Before::SameWrite, false)] {
                let mark = Mark::decode(&Mark::encode(Index(first), before)).unwrap();
                assert_eq!(mark.follows_durable(), durable);
                for expected in [first, first + 1, first + 2_000_000, first.saturating_sub(70).max(1)] {
                    assert_eq!(mark.first(Index(expected)), Index(first), "{first} near {expected}");
                }
            }
        }
    }

    #[test]
    fn marks_that_count_the_entries_follow_each_other_and_leftovers_do_not() {
        let mark = |index: u64| Mark::decode(&Mark::encode(Index(index), Before::Durable)).unwrap();
        for first in [1, 4_194_300, 1 << 40] {
            assert!(mark(first + 7).follows(mark(first), 7));
            assert!(!mark(first + 8).follows(mark(first), 7));
            assert!(!mark(first).follows(mark(first), 1), "the same bytes in each batch");
        }
    }

    #[test]
    fn what_c_writes_is_no_mark() {
        assert_eq!(Mark::decode(&[0; 3]), None);
        assert_eq!(Mark::encode(Index(0), Before::Durable), [0; 3]);
    }
}
