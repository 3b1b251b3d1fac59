//! Memo: results of a pure function of a text, shared by threads.
//!
//! The key is the whole text, so no collision of hashes can give a wrong result. No thread waits for the lock, which in a
//! forked child may be held forever: it computes the result itself instead.

use std::collections::BTreeMap;
use std::sync::RwLock;

/// The memory of all entries, enough for several thousand tables. A full memo is emptied.
const BYTES_MAX: usize = 2 << 20;

/// Longer texts are not kept, since a few of them would displace all others.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// The estimated memory of an entry besides its text.
const ENTRY_BYTES: usize = 96;

pub(super) struct Memo<T>(RwLock<Entries<T>>);

struct Entries<T> {
    results: BTreeMap<Box<[u8]>, T>,
    bytes: usize,
}

impl<T: Copy> Memo<T> {
    pub(super) const fn new() -> Self {
        Self(RwLock::new(Entries::EMPTY))
    }

    /// The result of `function`, which must be the same in all calls.
    pub(super) fn get(&self, text: &[u8], function: impl FnOnce(&[u8]) -> T) -> T {
        if let Some(known) = self.0.try_read().ok().and_then(|entries| entries.results.get(text).copied()) {
            return known;
        }
        let result = function(text);
        if text.len() <= TEXT_BYTES_MAX
            && let Ok(mut entries) = self.0.try_write()
        {
            entries.insert(text, result);
        }
        result
    }
}

impl<T> Entries<T> {
    const EMPTY: Self = Self { results: BTreeMap::new(), bytes: 0 };

    fn insert(&mut self, text: &[u8], result: T) {
        let bytes = text.len() + ENTRY_BYTES;
        if self.bytes + bytes > BYTES_MAX {
            *self = Self::EMPTY;
        }
        if self.results.insert(text.into(), result).is_none() {
            self.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, Memo, TEXT_BYTES_MAX};

    fn computes(memo: &Memo<usize>, text: &str) -> bool {
        let mut is_computed = false;
        let length = memo.get(text.as_bytes(), |text| {
            is_computed = true;
            text.len()
        });
        assert_eq!(length, text.len());
        is_computed
    }

    #[test]
    fn each_text_is_computed_once() {
        let memo = Memo::new();
        assert_eq!(["a", "ab", "a", "ab"].map(|text| computes(&memo, text)), [true, true, false, false]);
    }

    #[test]
    fn neither_long_nor_many_texts_exceed_the_limit() {
        let memo = Memo::new();
        let long = "a".repeat(TEXT_BYTES_MAX + 1);
        assert!(computes(&memo, &long) && computes(&memo, &long));
        for length in TEXT_BYTES_MAX - 100..TEXT_BYTES_MAX {
            assert!(computes(&memo, &long[..length]) && !computes(&memo, &long[..length]));
            assert!(memo.0.read().unwrap().results.keys().map(|text| text.len()).sum::<usize>() <= BYTES_MAX);
        }
    }

    #[test]
    fn a_lock_that_is_never_released_blocks_nobody() {
        let memo = Memo::new();
        let _held = memo.0.write().unwrap();
        assert!(computes(&memo, "a"));
    }
}
