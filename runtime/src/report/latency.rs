//! Latency histograms. All nodes and all readers use the same buckets.

/// The bucket layout of latency histograms. There are eight buckets per doubling, so a bucket's upper bound
/// is at most an eighth above any value in it.
///
/// A bucket `b` below 8 holds latencies from `b` µs up to `b + 1` µs. For any other bucket let `p =
/// b / 8 - 1` (rounded down): it holds latencies below `(9 + b % 8) * 2^p` µs that do not fit into
/// the previous bucket. The last bucket also holds all longer ones.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Latency;

/// The number of buckets. The last bucket ends at 71 minutes.
pub(crate) const BUCKETS: u16 = 240;
/// The base-2 logarithm of the number of buckets per doubling.
const BUCKETS_PER_DOUBLING_LOG2: u32 = 3;

impl Latency {
    /// Returns the bucket for a latency in microseconds.
    #[must_use]
    pub fn bucket(us: u64) -> u16 {
        let power = us.max(1).ilog2().saturating_sub(BUCKETS_PER_DOUBLING_LOG2);
        let bucket = (u64::from(power) << BUCKETS_PER_DOUBLING_LOG2) + (us >> power);
        u16::try_from(bucket).unwrap_or(BUCKETS).min(BUCKETS - 1)
    }

    /// Returns the upper bound of a bucket in microseconds.
    #[must_use]
    pub fn upper_us(bucket: u16) -> u64 {
        let bucket = u64::from(bucket.min(BUCKETS - 1));
        let (doublings, within) =
            (bucket >> BUCKETS_PER_DOUBLING_LOG2, bucket & ((1 << BUCKETS_PER_DOUBLING_LOG2) - 1));
        if doublings == 0 {
            bucket + 1
        } else {
            (within + (1 << BUCKETS_PER_DOUBLING_LOG2) + 1) << (doublings - 1)
        }
    }

    /// Returns a quantile as the upper bound of the bucket that contains it. `share` selects the quantile,
    /// from 0 to 1: 0.99 is p99. Returns `None` if there are no calls.
    #[must_use]
    pub fn quantile_us(counts: &[(u16, u64)], share: f64) -> Option<u64> {
        let all = counts.iter().fold(0_u64, |all, (_, count)| all.saturating_add(*count));
        let rank = (all as f64 * share.clamp(0.0, 1.0)).ceil().max(1.0);
        let mut sum = 0_u64;
        let reached = counts.iter().find(|(_, count)| {
            sum = sum.saturating_add(*count);
            sum as f64 >= rank
        });
        reached.map(|(bucket, _)| Self::upper_us(*bucket))
    }

    /// Adds the histogram `more` to `counts`.
    pub fn add(counts: &mut Vec<(u16, u64)>, more: &[(u16, u64)]) {
        for (bucket, count) in more {
            match counts.binary_search_by_key(bucket, |(bucket, _)| *bucket) {
                Ok(at) => counts[at].1 = counts[at].1.saturating_add(*count),
                Err(at) => counts.insert(at, (*bucket, *count)),
            }
        }
    }

    /// Subtracts the histogram `earlier` from `counts`.
    #[must_use]
    pub fn difference(counts: &[(u16, u64)], earlier: &[(u16, u64)]) -> Vec<(u16, u64)> {
        let before = |bucket: &u16| {
            let at = earlier.binary_search_by_key(bucket, |(bucket, _)| *bucket);
            at.map_or(0, |at| earlier[at].1)
        };
        let increases = counts.iter().map(|(bucket, count)| (*bucket, count.saturating_sub(before(bucket))));
        increases.filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_is_within_the_limits_of_its_bucket() {
        let near_powers_of_two =
            (0..40).flat_map(|power| [(1_u64 << power) - 1, 1 << power, (1 << power) + 1, 3 << power]);
        for us in (0..100_000).chain(near_powers_of_two.filter(|us| *us < Latency::upper_us(BUCKETS - 1))) {
            let bucket = Latency::bucket(us);
            assert!(us < Latency::upper_us(bucket), "{us} in {bucket}");
            assert!(bucket == 0 || us >= Latency::upper_us(bucket - 1), "{us} in {bucket}");
        }
        assert_eq!(Latency::bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn a_bucket_limit_matches_the_documentation_and_is_at_most_an_eighth_too_high() {
        for bucket in 8..BUCKETS {
            assert_eq!(Latency::upper_us(bucket), (9 + u64::from(bucket % 8)) << (bucket / 8 - 1));
            let (low, high) = (Latency::upper_us(bucket - 1), Latency::upper_us(bucket));
            assert!((high - low) * 8 <= low, "{bucket}");
        }
    }

    #[test]
    fn quantiles_come_from_counts() {
        let counts = [(1, 50), (3, 49), (40, 1)];
        assert_eq!(Latency::quantile_us(&counts, 0.5), Some(2));
        assert_eq!(Latency::quantile_us(&counts, 0.51), Some(4));
        assert_eq!(Latency::quantile_us(&counts, 0.99), Some(4));
        assert_eq!(Latency::quantile_us(&counts, 1.0), Some(Latency::upper_us(40)));
        assert_eq!(Latency::quantile_us(&[], 0.5), None);
    }

    #[test]
    fn counts_can_be_added_and_subtracted() {
        let mut counts = vec![(1, 5), (7, 1)];
        Latency::add(&mut counts, &[(0, 1), (7, 2), (9, 3)]);
        assert_eq!(counts, [(0, 1), (1, 5), (7, 3), (9, 3)]);
        assert_eq!(Latency::difference(&counts, &[(1, 5), (7, 1)]), [(0, 1), (7, 2), (9, 3)]);
    }
}
