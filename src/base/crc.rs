//! Checksum of the data directory: CRC-32, polynomial `04C11DB7`, most significant bit first, not reflected,
//! initial value 0, no final exclusive-or.
//!
//! The common CRC-32 has the same polynomial with all bits reversed, and processors have instructions for it.
//! Reversing each byte first and the result at the end is still three times as fast as tables.

use crc32fast::Hasher;

use super::page_pool;
use crate::base::Part;

/// Bytes that are reversed at a time.
const CHUNK: usize = 4096;

/// The checksum of `bytes`, continued from `initial` (0 for a new one).
pub fn checksum(initial: u32, bytes: &[u8]) -> u32 {
    // The common CRC-32 begins and ends with an exclusive-or of all bits.
    let mut hasher = Hasher::new_with_initial(!initial.reverse_bits());
    if page_pool::is_zero(bytes) {
        hasher.update(bytes);
    } else {
        let mut reversed = [0; CHUNK];
        for chunk in bytes.chunks(CHUNK) {
            let reversed = reversed.part_mut(..chunk.len());
            reverse_bits_of_bytes(chunk, reversed);
            hasher.update(reversed);
        }
    }
    (!hasher.finalize()).reverse_bits()
}

/// The common CRC-32, for pages in files that no other program reads.
pub fn page_checksum(image: &[u8]) -> u32 {
    crc32fast::hash(image)
}

/// Copies the bytes, each with its bits reversed. It works on eight at a time, which is quick also without optimisation.
fn reverse_bits_of_bytes(bytes: &[u8], out: &mut [u8]) {
    let (words, rest) = bytes.as_chunks::<8>();
    let (out_words, out_rest) = out.as_chunks_mut::<8>();
    for (word, out) in words.iter().zip(out_words) {
        let mut bits = u64::from_ne_bytes(*word);
        bits = (bits >> 1) & 0x5555_5555_5555_5555 | (bits & 0x5555_5555_5555_5555) << 1;
        bits = (bits >> 2) & 0x3333_3333_3333_3333 | (bits & 0x3333_3333_3333_3333) << 2;
        bits = (bits >> 4) & 0x0f0f_0f0f_0f0f_0f0f | (bits & 0x0f0f_0f0f_0f0f_0f0f) << 4;
        *out = bits.to_ne_bytes();
    }
    rest.iter().zip(out_rest).for_each(|(byte, out)| *out = byte.reverse_bits());
}

#[cfg(test)]
mod tests {
    use super::super::Prng;
    use super::{CHUNK, checksum};

    /// The definition, bit by bit.
    fn slow(initial: u32, bytes: &[u8]) -> u32 {
        bytes.iter().fold(initial, |state, byte| {
            (0..8).fold(state ^ (u32::from(*byte) << 24), |state, _| {
                (state << 1) ^ if state >> 31 == 1 { 0x04c1_1db7 } else { 0 }
            })
        })
    }

    #[test]
    fn the_check_value_of_the_specification_comes_out() {
        assert_eq!(checksum(0, b"123456789"), 0x89a1_897f);
    }

    #[test]
    fn parts_chain_to_the_checksum_of_the_whole() {
        assert_eq!(checksum(checksum(0, b"1234"), b"56789"), checksum(0, b"123456789"));
    }

    #[test]
    fn every_length_and_every_beginning_give_what_the_definition_gives() {
        let mut prng = Prng::for_test(7);
        let bytes: Vec<u8> = (0..CHUNK * 3 + 9).map(|_| prng.next_u64().to_le_bytes()[0]).collect();
        for len in (0..40).chain(CHUNK - 9..CHUNK + 10).chain([bytes.len()]) {
            let initial = u32::try_from(prng.below(1 << 32)).unwrap();
            let part = &bytes[..len];
            let start = bytes.len() - len;
            assert_eq!(checksum(initial, part), slow(initial, part), "{len} bytes");
            assert_eq!(checksum(initial, &vec![0; len]), slow(initial, &vec![0; len]), "{len} zeros");
            assert_eq!(checksum(0, &bytes[start..]), slow(0, &bytes[start..]), "{len} bytes from {start}");
        }
    }
}
