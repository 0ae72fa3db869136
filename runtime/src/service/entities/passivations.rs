//! Schedules entity passivation: limits how many entities stop concurrently, and times the retries of failed
//! `stopping` hooks.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

/// Maximum `stopping` hooks that run concurrently. The rest wait.
pub(super) const PASSIVATIONS_MAX: usize = 256;
/// Maximum additional concurrent hooks for entities whose keys other instances are waiting for. These urgent
/// hooks have their own slots, because the hooks in the regular slots may be waiting for the same keys to
/// move.
const URGENT_MAX: usize = 256;
/// Maximum concurrent retries of failed hooks. They do not count against the other limits.
const RETRIES_MAX: usize = 64;
/// Timeout of a `stopping` hook. Exceeding it counts as a failure.
pub(super) const STOPPING_HOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// The pending and running passivations, by key.
#[derive(Debug, Default)]
pub(super) struct Passivations {
    running: Vec<Passivation>,
    /// The entities waiting for a slot or for a retry. Each appears once. Entries in the three lists below
    /// that disagree with this map are stale.
    waiting: BTreeMap<Arc<str>, Schedule>,
    /// The entities waiting for a regular slot, in order.
    next: VecDeque<Arc<str>>,
    /// The waiting entities whose keys other instances have claimed, in order.
    urgent: VecDeque<Arc<str>>,
    /// The entities waiting to retry a failed hook, ordered by retry time.
    retries: BTreeSet<(Instant, Arc<str>)>,
    /// The keys for which other instances wait.
    claimed: BTreeSet<Arc<str>>,
}

/// When an entity may stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Schedule {
    Next,
    RetryAt(Instant),
}

/// An entity that is running its `stopping` hook.
#[derive(Clone, Debug)]
pub(super) struct Passivation {
    pub(super) key: Arc<str>,
    since: Instant,
    /// Whether its hook has failed before.
    is_retry: bool,
}

impl Passivations {
    /// Queues an entity for passivation.
    pub(super) fn add(&mut self, key: Arc<str>) {
        if self.waiting.insert(Arc::clone(&key), Schedule::Next) != Some(Schedule::Next) {
            if self.claimed.contains(&key) { &mut self.urgent } else { &mut self.next }.push_back(key);
        }
    }

    /// Prioritizes the passivation of an active entity, because another instance is waiting for its key.
    pub(super) fn prioritize(&mut self, key: Arc<str>) {
        if self.claimed.insert(Arc::clone(&key)) && self.waiting.get(&key) == Some(&Schedule::Next) {
            self.urgent.push_back(key);
        }
    }

    /// Schedules a retry of an entity's failed `stopping` hook for `at`.
    pub(super) fn add_retry(&mut self, key: Arc<str>, at: Instant) {
        self.waiting.insert(Arc::clone(&key), Schedule::RetryAt(at));
        self.retries.insert((at, key));
    }

    /// Whether an entity is scheduled to stop.
    pub(super) fn has(&self, key: &str) -> bool {
        self.waiting.contains_key(key)
    }

    /// Returns the next entity that may stop now. It occupies a slot once passed to [`begin`](Self::begin).
    pub(super) fn next(&mut self, now: Instant) -> Option<Passivation> {
        if self.next.is_empty() && self.urgent.is_empty() && self.retries.is_empty() {
            return None;
        }
        // Free the slots of passivations that have exceeded the hook timeout, so that a stuck entity cannot
        // block the rest.
        self.running.retain(|passivation| now < passivation.since + STOPPING_HOOK_TIMEOUT);
        let passivation = |key, is_retry| Some(Passivation { key, since: now, is_retry });
        while self.running(false) < PASSIVATIONS_MAX + URGENT_MAX
            && let Some(key) = self.urgent.pop_front()
        {
            if self.take_if_scheduled(&key, Schedule::Next) {
                return passivation(key, false);
            }
        }
        while self.has_slot(false)
            && let Some(key) = self.next.pop_front()
        {
            if self.take_if_scheduled(&key, Schedule::Next) {
                return passivation(key, false);
            }
        }
        while self.has_slot(true)
            && self.retries.first().is_some_and(|(at, _)| *at <= now)
            && let Some((at, key)) = self.retries.pop_first()
        {
            if self.take_if_scheduled(&key, Schedule::RetryAt(at)) {
                return passivation(key, true);
            }
        }
        None
    }

    fn take_if_scheduled(&mut self, key: &str, schedule: Schedule) -> bool {
        let is_scheduled = self.waiting.get(key) == Some(&schedule);
        if is_scheduled {
            self.waiting.remove(key);
        }
        is_scheduled
    }

    pub(super) fn begin(&mut self, passivation: Passivation) {
        self.running.push(passivation);
    }

    /// Records that an entity's `stopping` hook is no longer running.
    pub(super) fn end(&mut self, key: &str) {
        self.running.retain(|passivation| *passivation.key != *key);
        self.claimed.remove(key);
    }

    /// When to call [`next`](Self::next) again, unless an entity stops first.
    pub(super) fn next_at(&self) -> Option<Instant> {
        let retries = self.retries.first().filter(|_| self.has_slot(true)).map(|(at, _)| *at);
        let is_blocked = !self.next.is_empty()
            || !self.urgent.is_empty()
            || (retries.is_none() && !self.retries.is_empty());
        let slot_expiries = self
            .running
            .iter()
            .filter(|_| is_blocked)
            .map(|passivation| passivation.since + STOPPING_HOOK_TIMEOUT);
        retries.into_iter().chain(slot_expiries).min()
    }

    /// The number of entities that are stopping or queued to stop, excluding those whose hook has failed.
    pub(super) fn len(&self) -> usize {
        self.next.len() + self.urgent.len() + self.running(false)
    }

    /// The number of entities that could not be saved and are retrying.
    pub(super) fn unsaved(&self) -> usize {
        self.retries.len() + self.running(true)
    }

    fn has_slot(&self, is_retry: bool) -> bool {
        self.running(is_retry) < if is_retry { RETRIES_MAX } else { PASSIVATIONS_MAX }
    }

    fn running(&self, is_retry: bool) -> usize {
        self.running.iter().filter(|passivation| passivation.is_retry == is_retry).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Arc<str> {
        number.to_string().into()
    }

    /// Starts every passivation that may start now.
    fn begin(passivations: &mut Passivations, now: Instant) -> Vec<Arc<str>> {
        let mut started_keys = Vec::new();
        while let Some(passivation) = passivations.next(now) {
            started_keys.push(Arc::clone(&passivation.key));
            passivations.begin(passivation);
        }
        started_keys
    }

    #[test]
    fn failed_passivations_do_not_take_the_slots_of_others() {
        let (mut passivations, now) = (Passivations::default(), Instant::now());
        for number in 0..1000 {
            passivations.add_retry(key(number), now);
        }
        assert_eq!(begin(&mut passivations, now).len(), RETRIES_MAX);
        for number in 1000..2000 {
            passivations.add(key(number));
        }
        assert_eq!(begin(&mut passivations, now).len(), PASSIVATIONS_MAX);
        passivations.end("1000");
        assert_eq!(begin(&mut passivations, now), [key(1000 + PASSIVATIONS_MAX)]);
    }

    #[test]
    fn a_slow_passivation_loses_its_slot() {
        let (mut passivations, now) = (Passivations::default(), Instant::now());
        for number in 0..=PASSIVATIONS_MAX {
            passivations.add(key(number));
        }
        assert_eq!(begin(&mut passivations, now).len(), PASSIVATIONS_MAX);
        let at = passivations.next_at().unwrap();
        assert_eq!(at, now + STOPPING_HOOK_TIMEOUT);
        assert_eq!(begin(&mut passivations, at), [key(PASSIVATIONS_MAX)]);
        assert_eq!(passivations.next_at(), None, "no passivation is pending");
    }

    #[test]
    fn a_claimed_key_does_not_wait_for_a_regular_slot() {
        let (mut passivations, now) = (Passivations::default(), Instant::now());
        (0..1000).for_each(|number| passivations.add(key(number)));
        assert_eq!(begin(&mut passivations, now).len(), PASSIVATIONS_MAX);
        passivations.prioritize(key(900));
        passivations.prioritize(key(2000));
        assert_eq!(begin(&mut passivations, now), [key(900)]);
        passivations.add(key(2000));
        assert_eq!(begin(&mut passivations, now), [key(2000)]);
    }

    #[test]
    fn an_entity_is_queued_once() {
        let (mut passivations, now) = (Passivations::default(), Instant::now());
        for _ in 0..3 {
            passivations.add_retry(key(0), now);
            passivations.add(key(0));
            passivations.add(key(1));
        }
        assert!(passivations.has("0") && passivations.next.len() <= 4, "{passivations:?}");
        assert_eq!(begin(&mut passivations, now), [key(0), key(1)]);
        assert!(!passivations.has("0"));
    }

    #[test]
    fn a_failed_passivation_is_retried_on_time() {
        let (mut passivations, now) = (Passivations::default(), Instant::now());
        let later = now + Duration::from_secs(1);
        passivations.add_retry(key(0), later);
        assert_eq!((begin(&mut passivations, now).len(), passivations.next_at()), (0, Some(later)));
        assert_eq!(begin(&mut passivations, later), [key(0)]);
    }
}
