//! Slot set: a bitmap of the page file.

use std::ops::Range;

/// A set of slots, one bit for each.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotSet(Vec<u64>);

impl SlotSet {
    pub(super) fn insert(&mut self, slot: u32) {
        let word = (slot / u64::BITS) as usize;
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        if let Some(word) = self.0.get_mut(word) {
            *word |= 1 << (slot % u64::BITS);
        }
    }

    pub(super) fn contains(&self, slot: u32) -> bool {
        self.word(slot / u64::BITS) & 1 << (slot % u64::BITS) != 0
    }

    pub(super) fn remove(&mut self, slot: u32) {
        if let Some(word) = self.0.get_mut((slot / u64::BITS) as usize) {
            *word &= !(1 << (slot % u64::BITS));
        }
    }

    pub(super) fn insert_all(&mut self, others: &Self) {
        self.0.resize(self.0.len().max(others.0.len()), 0);
        self.0.iter_mut().zip(&others.0).for_each(|(word, other)| *word |= other);
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The lowest slot from `from` on that is not in the set; if `among` is given, one of those.
    pub(super) fn first_missing(&self, from: u32, among: Option<&Self>) -> Option<u32> {
        let mut wanted = u64::MAX << (from % u64::BITS);
        for at in from / u64::BITS..=u32::MAX / u64::BITS {
            let allowed = among.map_or(Some(&u64::MAX), |among| among.0.get(at as usize))?;
            let missing = !self.word(at) & allowed & std::mem::replace(&mut wanted, u64::MAX);
            if missing != 0 {
                return Some(at * u64::BITS + missing.trailing_zeros());
            }
        }
        None
    }

    /// One more than the highest slot; 0 for an empty set.
    pub(super) fn end(&self) -> u64 {
        let last = self.0.iter().enumerate().rfind(|(_, word)| **word != 0);
        last.map_or(0, |(at, word)| at as u64 * u64::from(u64::BITS) + u64::from(word.ilog2()) + 1)
    }

    /// Removes all groups of 64 slots of which `used` has none, and returns them; neighbours as one range of
    /// at most `len_max` slots.
    pub(super) fn remove_groups_without(&mut self, used: &Self, len_max: u64) -> Vec<Range<u64>> {
        let mut removed: Vec<Range<u64>> = Vec::new();
        for (at, word) in (0..).zip(&mut self.0) {
            if used.word(at) != 0 || std::mem::take(word) == 0 {
                continue;
            }
            let [start, end] = [at, at + 1].map(|at| u64::from(at) * u64::from(u64::BITS));
            push_merged(&mut removed, start..end, len_max);
        }
        removed
    }

    /// Removes all slots that `used` does not have, and returns them in the same way.
    pub(super) fn remove_all_but(&mut self, used: &Self, len_max: u64) -> Vec<Range<u64>> {
        let mut removed: Vec<Range<u64>> = Vec::new();
        for (at, word) in (0..).zip(&mut self.0) {
            let mut unused = *word & !used.word(at);
            *word &= used.word(at);
            while unused != 0 {
                let slot = u64::from(at) * u64::from(u64::BITS) + u64::from(unused.trailing_zeros());
                unused &= unused - 1;
                push_merged(&mut removed, slot..slot + 1, len_max);
            }
        }
        removed
    }

    fn word(&self, at: u32) -> u64 {
        self.0.get(at as usize).copied().unwrap_or(0)
    }
}

/// Adds `next` to `ranges`, as part of the last range if the two are neighbours and at most `len_max` long together.
fn push_merged(ranges: &mut Vec<Range<u64>>, next: Range<u64>, len_max: u64) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start && next.end - last.start <= len_max => last.end = next.end,
        _ => ranges.push(next),
    }
}

impl FromIterator<u32> for SlotSet {
    fn from_iter<I: IntoIterator<Item = u32>>(slots: I) -> Self {
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}
