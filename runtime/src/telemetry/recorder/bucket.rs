//! A token bucket that rarely reads the clock, because most calls find it empty.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::Instant;

use crate::time::rate_limit::RateLimit;

/// While the bucket is empty, only one in this many requests reads the clock. The rest are rejected
/// immediately.
const REQUESTS_PER_CLOCK_READ: u32 = 16;

/// A token bucket that refills at a fixed rate, and holds one second's worth of tokens.
#[derive(Debug)]
pub(crate) struct Bucket {
    limit: RateLimit,
    /// The number of requests to reject before the clock is read again.
    skips_left: AtomicU32,
}

impl Bucket {
    pub(crate) fn new(per_second: u32) -> Self {
        let per_second = per_second.max(1);
        let limit = RateLimit::new(per_second, Duration::from_secs(1) / per_second);
        Self { limit, skips_left: AtomicU32::new(0) }
    }

    /// Takes a token if there is one. Under contention, the count of skipped clock reads may be off by one.
    #[inline]
    pub(crate) fn take(&self) -> bool {
        match self.skips_left.load(Relaxed) {
            0 => self.take_by_clock(),
            skips_left => {
                self.skips_left.store(skips_left - 1, Relaxed);
                false
            }
        }
    }

    #[cold]
    fn take_by_clock(&self) -> bool {
        let has_token = self.limit.pass(Instant::now()).is_some();
        if !has_token {
            self.skips_left.store(REQUESTS_PER_CLOCK_READ - 1, Relaxed);
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_bucket_allows_a_one_second_burst_and_then_its_rate() {
        for per_second in [1, 50, 1000] {
            let bucket = Bucket::new(per_second);
            let taken = |requests: u32| (0..requests).filter(|_| bucket.take()).count();
            assert_eq!(taken(3000), per_second as usize);
            let mut later = 0;
            for _ in 0..10_000 {
                advance(Duration::from_millis(1)).await;
                later += taken(16);
            }
            let due = 10 * per_second as usize;
            assert!((due - 1..=due).contains(&later), "{later} of {due}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refilled_token_is_noticed_within_sixteen_requests() {
        let bucket = Bucket::new(1);
        assert!(bucket.take() && !bucket.take());
        advance(Duration::from_secs(60)).await;
        assert_eq!((0..).take_while(|_| !bucket.take()).count(), 15);
    }
}
