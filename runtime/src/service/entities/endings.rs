//! Schedules entity passivation: limits how many entities stop concurrently, and times the retries of failed
//! `stopping` hooks.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

/// Maximum `stopping` hooks that run concurrently. The rest wait.
pub(super) const ENDINGS_MAX: usize = 256;
/// Maximum additional concurrent hooks for entities whose keys other instances are waiting for. The regular
/// hooks may depend on these.
const CLAIMED_MAX: usize = 256;
/// Maximum concurrent retries of failed hooks. They do not count against the other limits.
const REPEATED_MAX: usize = 64;
/// Timeout of a `stopping` hook. Exceeding it counts as a failure.
pub(super) const LAST_JOB_MAX: Duration = Duration::from_secs(30);

/// The pending and running passivations, by key.
#[derive(Debug, Default)]
pub(super) struct Endings {
    running: Vec<Ending>,
    /// The entities waiting for their turn or for a retry. Each appears once. Entries in the three lists
    /// below that disagree with this map are stale.
    waiting: BTreeMap<Arc<str>, Turn>,
    next: VecDeque<Arc<str>>,
    urgent: VecDeque<Arc<str>>,
    again: BTreeSet<(Instant, Arc<str>)>,
    /// The keys for which other instances wait.
    claimed: BTreeSet<Arc<str>>,
}

/// When an entity may stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Next,
    Again(Instant),
}

/// An entity that is running its `stopping` hook.
#[derive(Clone, Debug)]
pub(super) struct Ending {
    pub(super) key: Arc<str>,
    since: Instant,
    /// Whether its hook has failed before.
    is_repeated: bool,
}

impl Endings {
    /// Queues an entity for passivation.
    pub(super) fn add(&mut self, key: Arc<str>) {
        if self.waiting.insert(Arc::clone(&key), Turn::Next) != Some(Turn::Next) {
            if self.claimed.contains(&key) { &mut self.urgent } else { &mut self.next }.push_back(key);
        }
    }

    /// Prioritizes the passivation of an active entity, because another instance is waiting for its key.
    pub(super) fn prefer(&mut self, key: Arc<str>) {
        if self.claimed.insert(Arc::clone(&key)) && self.waiting.get(&key) == Some(&Turn::Next) {
            self.urgent.push_back(key);
        }
    }

    /// Schedules a retry of an entity's failed `stopping` hook for `at`.
    pub(super) fn add_again(&mut self, key: Arc<str>, at: Instant) {
        self.waiting.insert(Arc::clone(&key), Turn::Again(at));
        self.again.insert((at, key));
    }

    /// Whether an entity is scheduled to stop.
    pub(super) fn has(&self, key: &str) -> bool {
        self.waiting.contains_key(key)
    }

    /// Returns the next entity that may stop now. It occupies a slot once passed to [`begin`](Self::begin).
    pub(super) fn next(&mut self, now: Instant) -> Option<Ending> {
        if self.next.is_empty() && self.urgent.is_empty() && self.again.is_empty() {
            return None;
        }
        // An entity that is stuck on something other than its hook loses its slot, so that it cannot block
        // the rest.
        self.running.retain(|ending| now < ending.since + LAST_JOB_MAX);
        let ending = |key, is_repeated| Some(Ending { key, since: now, is_repeated });
        while self.running(false) < ENDINGS_MAX + CLAIMED_MAX
            && let Some(key) = self.urgent.pop_front()
        {
            if self.takes_turn(&key, Turn::Next) {
                return ending(key, false);
            }
        }
        while self.has_place(false)
            && let Some(key) = self.next.pop_front()
        {
            if self.takes_turn(&key, Turn::Next) {
                return ending(key, false);
            }
        }
        while self.has_place(true)
            && self.again.first().is_some_and(|(at, _)| *at <= now)
            && let Some((at, key)) = self.again.pop_first()
        {
            if self.takes_turn(&key, Turn::Again(at)) {
                return ending(key, true);
            }
        }
        None
    }

    fn takes_turn(&mut self, key: &str, turn: Turn) -> bool {
        let takes = self.waiting.get(key) == Some(&turn);
        if takes {
            self.waiting.remove(key);
        }
        takes
    }

    pub(super) fn begin(&mut self, ending: Ending) {
        self.running.push(ending);
    }

    /// Records that an entity's `stopping` hook is no longer running.
    pub(super) fn end(&mut self, key: &str) {
        self.running.retain(|ending| *ending.key != *key);
        self.claimed.remove(key);
    }

    /// When to call [`next`](Self::next) again, unless an entity stops first.
    pub(super) fn next_at(&self) -> Option<Instant> {
        let again = self.again.first().filter(|_| self.has_place(true)).map(|(at, _)| *at);
        let waits =
            !self.next.is_empty() || !self.urgent.is_empty() || (again.is_none() && !self.again.is_empty());
        let places = self.running.iter().filter(|_| waits).map(|ending| ending.since + LAST_JOB_MAX);
        again.into_iter().chain(places).min()
    }

    /// The number of entities that are stopping or queued to stop, excluding those whose hook has failed.
    pub(super) fn len(&self) -> usize {
        self.next.len() + self.urgent.len() + self.running(false)
    }

    /// The number of entities that could not be saved and are retrying.
    pub(super) fn unsaved(&self) -> usize {
        self.again.len() + self.running(true)
    }

    fn has_place(&self, is_repeated: bool) -> bool {
        self.running(is_repeated) < if is_repeated { REPEATED_MAX } else { ENDINGS_MAX }
    }

    fn running(&self, is_repeated: bool) -> usize {
        self.running.iter().filter(|ending| ending.is_repeated == is_repeated).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Arc<str> {
        number.to_string().into()
    }

    /// Starts every passivation that may start now.
    fn begin(endings: &mut Endings, now: Instant) -> Vec<Arc<str>> {
        let mut begun = Vec::new();
        while let Some(ending) = endings.next(now) {
            begun.push(Arc::clone(&ending.key));
            endings.begin(ending);
        }
        begun
    }

    #[test]
    fn failed_passivations_do_not_take_the_slots_of_others() {
        let (mut endings, now) = (Endings::default(), Instant::now());
        for number in 0..1000 {
            endings.add_again(key(number), now);
        }
        assert_eq!(begin(&mut endings, now).len(), REPEATED_MAX);
        for number in 1000..2000 {
            endings.add(key(number));
        }
        assert_eq!(begin(&mut endings, now).len(), ENDINGS_MAX);
        endings.end("1000");
        assert_eq!(begin(&mut endings, now), [key(1000 + ENDINGS_MAX)]);
    }

    #[test]
    fn a_slow_passivation_loses_its_slot() {
        let (mut endings, now) = (Endings::default(), Instant::now());
        for number in 0..=ENDINGS_MAX {
            endings.add(key(number));
        }
        assert_eq!(begin(&mut endings, now).len(), ENDINGS_MAX);
        let at = endings.next_at().unwrap();
        assert_eq!(at, now + LAST_JOB_MAX);
        assert_eq!(begin(&mut endings, at), [key(ENDINGS_MAX)]);
        assert_eq!(endings.next_at(), None, "nobody waits");
    }

    #[test]
    fn a_claimed_key_does_not_wait_for_a_shared_slot() {
        let (mut endings, now) = (Endings::default(), Instant::now());
        (0..1000).for_each(|number| endings.add(key(number)));
        assert_eq!(begin(&mut endings, now).len(), ENDINGS_MAX);
        endings.prefer(key(900));
        endings.prefer(key(2000));
        assert_eq!(begin(&mut endings, now), [key(900)]);
        endings.add(key(2000));
        assert_eq!(begin(&mut endings, now), [key(2000)]);
    }

    #[test]
    fn an_entity_is_queued_once() {
        let (mut endings, now) = (Endings::default(), Instant::now());
        for _ in 0..3 {
            endings.add_again(key(0), now);
            endings.add(key(0));
            endings.add(key(1));
        }
        assert!(endings.has("0") && endings.next.len() <= 4, "{endings:?}");
        assert_eq!(begin(&mut endings, now), [key(0), key(1)]);
        assert!(!endings.has("0"));
    }

    #[test]
    fn a_failed_passivation_is_retried_on_time() {
        let (mut endings, now) = (Endings::default(), Instant::now());
        let later = now + Duration::from_secs(1);
        endings.add_again(key(0), later);
        assert_eq!((begin(&mut endings, now).len(), endings.next_at()), (0, Some(later)));
        assert_eq!(begin(&mut endings, later), [key(0)]);
    }
}
