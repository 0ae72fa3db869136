//! The source of all random numbers of a node. A simulation can seed it.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// `SplitMix64` (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number Generators", 2014). Its state is
/// a counter, so a whole node can share it without a lock. It is used for load balancing and jitter. Do not
/// use it for secrets.
#[derive(Debug)]
pub(crate) struct Random(AtomicU64);

/// The golden-ratio increment, with which the counter visits every value.
const STEP: u64 = 0x9E37_79B9_7F4A_7C15;

impl Random {
    pub(crate) const fn seeded(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Returns a uniformly distributed 64-bit number.
    #[inline]
    pub(crate) fn next(&self) -> u64 {
        let counter = self.0.fetch_add(STEP, Relaxed).wrapping_add(STEP);
        let mixed = (counter ^ (counter >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number below `count`, or 0 if `count` is 0. The bias is at most `count` in 2^64.
    #[inline]
    pub(crate) fn below(&self, count: usize) -> usize {
        let scaled = (u128::from(self.next()) * count as u128) >> 64;
        usize::try_from(scaled).unwrap_or(0)
    }

    /// A uniformly distributed number in `range`.
    pub(crate) fn share(&self, range: Range<f64>) -> f64 {
        let fraction = (self.next() >> 11) as f64 / (1_u64 << 53) as f64;
        (range.end - range.start).mul_add(fraction, range.start)
    }
}

/// An unpredictable number. It ignores the seed, so no behaviour may depend on its value.
pub(crate) fn secret() -> u128 {
    rand::random()
}

// === impl Random ===

impl Default for Random {
    /// Seeded by the operating system.
    fn default() -> Self {
        Self::seeded(rand::random())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_matches_the_reference_generator() {
        // The first outputs for the seed 1234567, as published with the reference implementation.
        let random = Random::seeded(1_234_567);
        let first = [(); 3].map(|()| random.next());
        assert_eq!(first, [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]);
    }

    #[test]
    fn numbers_stay_within_their_range_and_cover_it() {
        let random = Random::default();
        let mut seen = [0; 5];
        for _ in 0..1000 {
            seen[random.below(5)] += 1;
            assert!((0.5..1.0).contains(&random.share(0.5..1.0)));
        }
        assert!(seen.iter().all(|count| *count > 100), "{seen:?}");
        assert_eq!((random.below(1), random.below(0)), (0, 0));
    }
}
