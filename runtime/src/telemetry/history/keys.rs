//! The keys of entities that had the most calls, or whose calls had to wait.
//!
//! Each service counts a sample of its calls with the Space-Saving algorithm (Metwally, Agrawal and El Abbadi,
//! "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005).

use std::{cmp::Reverse, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{NAME_BYTES_MAX, Reading, sampler::Sampler, truncated};
use crate::{
    report::history::{BusyKey, SLOT_MS},
    time::duration::millis,
};

/// Maximum services whose keys are counted.
const SKETCHES_MAX: usize = 64;
/// Keys that a service counts at once. Every key with more than one in this many calls is among them.
const COUNTERS_MAX: usize = 32;
/// The calls of a slot whose keys are all counted. A million calls give about 4000 samples.
const FULLY_SAMPLED: u64 = 512;
/// Keys of a service that are retained each time its sketch is collected.
const COLLECTED_MAX: usize = 5;
/// Maximum records of a node. The least busy one is evicted.
const RECORDS_MAX: usize = 1024;
/// The slots of one record. Each has a bit in [`KeyRecord::hot_slots`].
const PERIOD_SLOTS: u32 = 30;
/// A key is *hot* while its calls wait this long for its entity.
const HOT_WAIT_MS: u64 = 250;

/// Counts the calls of one service by key.
#[derive(Debug)]
pub(crate) struct KeySketch {
    service: Arc<str>,
    sampler: Sampler,
    counters: Mutex<Vec<KeyCounter>>,
}

#[derive(Debug)]
struct KeyCounter {
    key: Box<str>,
    /// The calls since the key got this counter.
    calls: u64,
    /// All calls that this counter has counted, also for earlier keys.
    rank: u64,
    wait_ms: u64,
}

/// The sketches of a node, and the keys that were collected from them.
#[derive(Default)]
pub(super) struct BusyKeys {
    sketches: Vec<Arc<KeySketch>>,
    records: Vec<KeyRecord>,
}

/// The calls of one key in one period of [`PERIOD_SLOTS`].
pub(super) struct KeyRecord {
    pub(super) service: Arc<str>,
    pub(super) key: Box<str>,
    first_slot: u32,
    pub(super) calls: u64,
    pub(super) wait_ms: u64,
    /// The slots in which the key was hot, with `first_slot` as the lowest bit.
    hot_slots: u32,
}

impl KeySketch {
    /// Counts a call. If this returns `false`, the caller must [`sample`](Self::sample) it.
    #[inline]
    pub(crate) fn skips(&self) -> bool {
        self.sampler.skips()
    }

    /// Records a sampled call. `wait` is the age of the oldest call in its entity's queue.
    #[cold]
    pub(crate) fn sample(&self, key: &str, wait: Duration) {
        self.add(
            truncated(key, NAME_BYTES_MAX),
            self.sampler.draw(|calls| calls / FULLY_SAMPLED),
            millis(wait),
        );
    }

    /// Records the wait at an entity that has refused a call. The sample may miss such a key on a busy node.
    #[cold]
    pub(crate) fn note_wait(&self, key: &str, wait: Duration) {
        if millis(wait) >= HOT_WAIT_MS {
            self.add(truncated(key, NAME_BYTES_MAX), 0, millis(wait));
        }
    }

    fn add(&self, key: &str, calls: u64, wait_ms: u64) {
        let mut counters = self.counters.lock();
        let new = |rank| KeyCounter { key: key.into(), calls, rank, wait_ms };
        if let Some(known) = counters.iter_mut().find(|counter| *counter.key == *key) {
            known.calls += calls;
            known.rank += calls;
            known.wait_ms = known.wait_ms.max(wait_ms);
        } else if counters.len() < COUNTERS_MAX {
            counters.push(new(calls));
        } else if let Some(least) = counters.iter_mut().min_by_key(|counter| (counter.is_hot(), counter.rank))
        {
            *least = new(least.rank + calls);
        }
    }
}

impl KeyCounter {
    const fn is_hot(&self) -> bool {
        self.wait_ms >= HOT_WAIT_MS
    }
}

impl BusyKeys {
    pub(super) fn add_sketch(&mut self, service: &str) -> Option<Arc<KeySketch>> {
        if self.sketches.len() == SKETCHES_MAX {
            return None;
        }
        let (sampler, counters) = Default::default();
        let sketch =
            Arc::new(KeySketch { service: truncated(service, NAME_BYTES_MAX).into(), sampler, counters });
        self.sketches.push(Arc::clone(&sketch));
        Some(sketch)
    }

    /// Moves the top of each sketch to the records of `slot`, and drops the sketches of stopped services.
    pub(super) fn collect(&mut self, slot: u32) {
        for sketch in std::mem::take(&mut self.sketches) {
            let mut counters = std::mem::take(&mut *sketch.counters.lock());
            counters.sort_by_key(|counter| Reverse((counter.is_hot(), counter.calls)));
            for counter in counters.into_iter().take(COLLECTED_MAX) {
                self.add(&sketch.service, counter, slot);
            }
            if Arc::strong_count(&sketch) > 1 {
                self.sketches.push(sketch);
            }
        }
    }

    fn add(&mut self, service: &Arc<str>, counter: KeyCounter, slot: u32) {
        let first_slot = slot - slot % PERIOD_SLOTS;
        let hot_slots = u32::from(counter.is_hot()) << (slot - first_slot);
        let KeyCounter { key, calls, wait_ms, .. } = counter;
        let is_same =
            |it: &&mut KeyRecord| it.first_slot == first_slot && it.key == key && it.service == *service;
        if let Some(known) = self.records.iter_mut().find(is_same) {
            known.calls += calls;
            known.wait_ms = known.wait_ms.max(wait_ms);
            known.hot_slots |= hot_slots;
            return;
        }
        let new = KeyRecord { service: Arc::clone(service), key, first_slot, calls, wait_ms, hot_slots };
        if self.records.len() < RECORDS_MAX {
            self.records.push(new);
        } else if let Some(least) = self.records.iter_mut().min_by_key(|record| record.priority())
            && (hot_slots != 0 || least.hot_slots == 0)
        {
            *least = new;
        }
    }

    /// Starts a new slot, and drops the records that end before the slot `oldest`.
    pub(super) fn expire(&mut self, oldest: u32) {
        for sketch in &self.sketches {
            sketch.sampler.restart();
        }
        self.records.retain(|record| record.first_slot + PERIOD_SLOTS > oldest);
    }

    /// The records of the keys that were hot in `slot`.
    pub(super) fn hot_in(&self, slot: u32) -> impl Iterator<Item = &KeyRecord> {
        let was_hot = move |record: &&KeyRecord| {
            let bits = slot.checked_sub(record.first_slot).and_then(|bit| record.hot_slots.checked_shr(bit));
            bits.is_some_and(|bits| bits & 1 == 1)
        };
        self.records.iter().filter(was_hot)
    }

    /// Returns the keys of the query's service, or else the hot keys of all services.
    pub(super) fn read(&self, reading: Reading<'_>, shows_keys: &dyn Fn(&str) -> bool) -> Vec<BusyKey> {
        let is_wanted = |record: &&KeyRecord| {
            reading.selects(&record.service)
                && (record.hot_slots != 0 || (reading.query.service.is_some() && shows_keys(&record.service)))
                && reading.step(record.first_slot + PERIOD_SLOTS - 1).is_some()
        };
        let busy_key = |record: &KeyRecord| {
            let start = |bit| reading.slot_unix_ms(record.first_slot + bit);
            let last_hot = record.hot_slots.checked_ilog2();
            BusyKey {
                service: record.service.to_string(),
                key: shows_keys(&record.service).then(|| record.key.to_string()),
                calls: record.calls,
                wait_ms: record.wait_ms,
                hot_from_unix_ms: last_hot.map(|_| start(record.hot_slots.trailing_zeros())),
                hot_to_unix_ms: last_hot.map(|bit| start(bit).saturating_add(SLOT_MS)),
            }
        };
        self.records.iter().filter(is_wanted).map(busy_key).collect()
    }
}

impl KeyRecord {
    const fn priority(&self) -> (bool, u64) {
        (self.hot_slots != 0, self.calls)
    }
}
