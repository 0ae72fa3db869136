//! The recent log records of a process, within a fixed budget. Pure.
//!
//! Similar records share a queue, and the largest queue loses its oldest records first. So a frequent line displaces
//! only itself. Unlike `recorder/fair.rs`, this sorts nothing, because every thread that logs would wait for it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::record::Record;
use crate::{report::LogLevel, telemetry::recorder::fair::Class};

/// Maximum memory of all records.
const BYTES_MAX: usize = 6 * 1024 * 1024;
/// The memory of a queue without its records, including its share of the map.
const QUEUE_BYTES: usize = 256;
/// The places in the code are spread over this many groups for each level.
const GROUPS: u64 = 4096;
/// The texts of one group are spread over this many queues.
const SHAPES: u64 = 8;
/// An eviction takes this fraction of a queue, so that the search for the largest one is rare.
const EVICTION_DIVISOR: usize = 16;

/// The records of a process.
#[derive(Debug)]
pub(super) struct LogStore {
    queues: BTreeMap<(LogLevel, u64), Queue>,
    bytes: usize,
    last_seq: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// Oldest first.
    records: VecDeque<Arc<Record>>,
    bytes: usize,
}

impl LogStore {
    /// The records get the sequence numbers after `last_seq`.
    pub(super) const fn new(last_seq: u64) -> Self {
        Self { queues: BTreeMap::new(), bytes: 0, last_seq }
    }

    pub(super) const fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Numbers the record, and stores it.
    pub(super) fn add(&mut self, mut record: Record, class: Class) {
        self.last_seq += 1;
        record.seq = self.last_seq;
        let key = (record.level, class.group % GROUPS * SHAPES + class.shape % SHAPES);
        let queue = self.queues.entry(key).or_default();
        let bytes = record.bytes() + if queue.records.is_empty() { QUEUE_BYTES } else { 0 };
        queue.records.push_back(Arc::new(record));
        queue.bytes += bytes;
        self.bytes += bytes;
        while self.bytes > BYTES_MAX {
            self.evict();
        }
    }

    fn evict(&mut self) {
        let largest = self.queues.iter_mut().max_by_key(|(_, queue)| queue.bytes);
        let (&key, queue) = largest.expect("a store above its budget has a queue");
        self.bytes -= queue.bytes;
        for record in queue.records.drain(..queue.records.len().div_ceil(EVICTION_DIVISOR)) {
            queue.bytes -= record.bytes();
        }
        if queue.records.is_empty() {
            self.queues.remove(&key);
        } else {
            queue.records.shrink_to(2 * queue.records.len());
            self.bytes += queue.bytes;
        }
    }

    /// The wanted records after a sequence number, in no order.
    pub(super) fn after(&self, seq: u64, is_wanted: &dyn Fn(&Record) -> bool) -> Vec<Arc<Record>> {
        let mut found = Vec::new();
        for queue in self.queues.values() {
            for record in queue.records.iter().rev() {
                if record.seq <= seq {
                    break;
                }
                if is_wanted(record) {
                    found.push(Arc::clone(record));
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::KeyValue;

    use super::*;
    use crate::telemetry::logs::{audience::Audience, record::Origin};

    fn add(store: &mut LogStore, place: &str, message: &str) {
        let record = Record {
            seq: 0,
            unix_us: 0,
            level: LogLevel::Error,
            target: "shop".into(),
            origin: Origin::default(),
            audience: Audience::Service,
            trace: None,
            is_late: false,
            message: message.into(),
            fields: Box::new([KeyValue::new("customer", "ada".to_owned())]),
        };
        store.add(record, Class::new(&[place], message));
    }

    #[test]
    fn a_flood_stays_within_the_budget_and_displaces_no_rare_record() {
        let mut store = LogStore::new(0);
        let allocated = allocation_counter::measure(|| {
            add(&mut store, "pay", "the checksum is wrong");
            for number in 0..15_000 {
                add(&mut store, "pay", &format!("order {number} is unknown"));
            }
            for length in 0..4000 {
                add(&mut store, "search", &"x".repeat(length));
            }
        });
        let (bytes, budget) = (allocated.bytes_max, BYTES_MAX as u64);
        assert!((budget / 2..=budget).contains(&bytes), "{bytes}");
        let kept = store.after(0, &|record| [1, 2, 15_001, 19_001].contains(&record.seq));
        let mut kept = Vec::from_iter(kept.iter().map(|record| record.seq));
        kept.sort_unstable();
        assert_eq!(kept, [1, 15_001, 19_001]);
    }
}
