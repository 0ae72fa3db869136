//! The token buckets of the policy's rate limits.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{call::Caller, policy::model::Limit, time::rate_limit::RateLimit};

/// Maximum callers with a bucket of their own, for one rate limit at one instance. Full buckets are dropped
/// first. Further callers share one bucket.
const BUCKETS_MAX: usize = 10_000;
/// Minimum interval between two searches for full buckets.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The buckets of one rate limit, by service.
#[derive(Debug, Default)]
pub(super) struct Limiter(Mutex<BTreeMap<String, Buckets>>);

#[derive(Debug)]
struct Buckets {
    /// By caller. The shared bucket has an empty name.
    by_caller: BTreeMap<String, RateLimit>,
    swept_at: Instant,
}

impl Limiter {
    /// Takes a token for a call. Each `instance` on another node has buckets of its own.
    ///
    /// # Errors
    /// Returns the time until the next token.
    pub(super) fn take(
        &self,
        limit: &Limit,
        service: &str,
        caller: &Caller,
        instance: Option<&str>,
    ) -> Result<(), Duration> {
        let mut name = bucket_name(caller, instance);
        let (mut services, now) = (self.0.lock(), Instant::now());
        let new = || Buckets { by_caller: BTreeMap::new(), swept_at: now };
        let Buckets { by_caller, swept_at } = services.entry(service.to_owned()).or_insert_with(new);
        if by_caller.len() >= BUCKETS_MAX && !by_caller.contains_key(&name) {
            if now.saturating_duration_since(*swept_at) >= SWEEP_INTERVAL {
                *swept_at = now;
                by_caller.retain(|_, bucket| !bucket.is_full(now));
            }
            if by_caller.len() >= BUCKETS_MAX {
                name.clear();
            }
        }
        let bucket = by_caller.entry(name).or_insert_with(|| RateLimit::new(limit.burst, limit.every));
        bucket.pass(now).map(drop).ok_or_else(|| bucket.wait(now))
    }

    /// Returns a token that has just been taken.
    pub(super) fn refund(&self, service: &str, caller: &Caller, instance: Option<&str>) {
        if let Some(Buckets { by_caller, .. }) = self.0.lock().get(service)
            && let Some(bucket) = by_caller.get(&bucket_name(caller, instance)).or_else(|| by_caller.get(""))
        {
            bucket.refund();
        }
    }
}

fn bucket_name(caller: &Caller, instance: Option<&str>) -> String {
    instance.map_or_else(|| caller.to_string(), |node| format!("{caller} at {node}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::model::Scope;

    #[tokio::test(start_paused = true)]
    async fn callers_beyond_the_bound_share_a_bucket_until_others_are_idle() {
        let (scope, every) =
            (Scope { line: 1, callers: Vec::new(), calls: Vec::new() }, Duration::from_secs(2));
        let (limit, limiter) = (Limit { scope, every, burst: 1 }, Limiter::default());
        let take =
            |number| limiter.take(&limit, "a.A", &Caller::outside(&format!("c{number}")).unwrap(), None);
        assert_eq!((0..2 * BUCKETS_MAX).filter(|number| take(*number).is_ok()).count(), BUCKETS_MAX + 1);
        assert_eq!(take(0), Err(every));
        tokio::time::advance(every).await;
        assert!((BUCKETS_MAX..BUCKETS_MAX + 10).all(|number| take(number).is_ok()));
    }
}
