//! Finds the end of a run of ordinary bytes. Such runs make up nearly all of a script or a CSV file.

/// The bytes that one vector instruction compares on all supported processors.
const BLOCK: usize = 16;

/// The number of bytes before the first one of `stops`.
#[inline]
pub fn until<const N: usize>(bytes: &[u8], stops: [u8; N]) -> usize {
    // A fold has no early exit, so the compiler tests a whole block at once.
    let is_stop = |byte: &u8| stops.iter().fold(false, |found, stop| found | (stop == byte));
    let is_plain = |block: &&[u8; BLOCK]| !block.iter().fold(false, |found, byte| found | is_stop(byte));
    let plain = bytes.as_chunks().0.iter().take_while(is_plain).count() * BLOCK;
    let rest = bytes.split_at(plain).1;
    plain + rest.iter().position(is_stop).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_stop_is_found_wherever_it_is() {
        for at in 0..50 {
            let plain = "x".repeat(at);
            for rest in ["", "a", "ba", "bxxxxxxxxxxxxxxxxxxxxa"] {
                assert_eq!(super::until(format!("{plain}{rest}").as_bytes(), *b"ab"), at);
            }
        }
    }
}
