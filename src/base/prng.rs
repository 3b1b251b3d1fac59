//! Seeded randomness: the same seed gives the same run.

/// A small deterministic generator (`SplitMix64`). Not for secrets.
#[derive(Clone, Debug)]
pub struct Prng(u64);

impl Prng {
    /// A generator that is determined by `seed` alone.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// For property tests: `DQLITE_TEST_SEED` shifts the seed, so that a search tries other inputs.
    #[cfg(test)]
    pub fn for_test(seed: u64) -> Self {
        Self(seed + dqlite_seeds::first_seed())
    }

    /// The next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`; 0 when `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }
}
