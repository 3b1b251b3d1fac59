//! The bytes in which two images of a page differ.

use std::ops::Range;

/// Images are compared in words. Page sizes are multiples of this.
const WORD: usize = 8;

/// The ascending ranges in which two images of the same size differ. At least [`WORD`] equal bytes separate any two
/// ranges.
pub fn ranges<'a>(old: &'a [u8], new: &'a [u8]) -> impl Iterator<Item = Range<usize>> + 'a {
    let old = old.as_chunks::<WORD>().0;
    let new = new.as_chunks::<WORD>().0;
    let words = old.iter().zip(new).map(|(old, new)| u64::from_le_bytes(*old) ^ u64::from_le_bytes(*new));
    let mut words = words.enumerate();
    std::iter::from_fn(move || {
        let (first, bits) = words.find(|(_, bits)| *bits != 0)?;
        let (last, last_bits) =
            words.by_ref().take_while(|(_, bits)| *bits != 0).last().unwrap_or((first, bits));
        let before = bits.trailing_zeros() / 8;
        let behind = last_bits.leading_zeros() / 8;
        Some(first * WORD + before as usize..(last + 1) * WORD - behind as usize)
    })
}

#[cfg(test)]
mod tests {
    use super::ranges;

    #[test]
    fn the_ranges_cover_every_difference_and_begin_and_end_with_one() {
        let seed = std::env::var("DQLITE_TEST_SEED").map_or(1, |text| text.parse().unwrap());
        let mut random = fastrand::Rng::with_seed(seed);
        for changes in 0..300 {
            let old = [7; 512];
            let mut new = [7; 512];
            (0..changes).for_each(|_| new[random.usize(..512)] = random.u8(..));
            let mut patched = old;
            for range in ranges(&old, &new) {
                assert!(new[range.start] != 7 && new[range.end - 1] != 7, "{range:?}");
                patched[range.clone()].copy_from_slice(&new[range]);
            }
            assert_eq!(patched, new);
        }
    }
}
