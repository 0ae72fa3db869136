//! The backlogs of a node's queues, slot by slot.

use std::{cmp::Reverse, collections::VecDeque, time::Duration};

use super::{NAME_BYTES_MAX, Reading, growth, saturated, truncated};
use crate::{
    report::history::{BacklogSeries, BacklogStep},
    time::duration::millis,
};

/// Maximum queues with a history. The one with the smallest peak is evicted.
const QUEUES_MAX: usize = 64;
/// Maximum queues that are taken from one source at a time.
const PER_SOURCE_MAX: usize = 16;

/// The work that waits in a queue. See [`Reporter::add_backlogs`](crate::diagnostics::Reporter::add_backlogs).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The service that holds the queue.
    pub service: String,
    /// The queue's name, such as a mailbox's. Empty for the service's own queue of calls.
    pub queue: String,
    /// The number of waiting items.
    pub depth: u64,
    /// How long the oldest has waited.
    pub oldest: Duration,
}

#[derive(Default)]
pub(super) struct Backlogs(pub(super) Vec<Queue>);

pub(super) struct Queue {
    pub(super) service: Box<str>,
    pub(super) name: Box<str>,
    /// The slots with a backlog, oldest first.
    pub(super) peaks: VecDeque<Peak>,
}

/// The highest readings of one slot.
#[derive(Clone, Copy)]
pub(super) struct Peak {
    pub(super) slot: u32,
    pub(super) depth: u32,
    pub(super) oldest_ms: u32,
}

/// Keeps the backlogs of a source that are worth a history.
pub(super) fn deepest(mut backlogs: Vec<Backlog>) -> Vec<Backlog> {
    backlogs.sort_by_key(|backlog| Reverse(backlog.depth));
    backlogs.truncate(PER_SOURCE_MAX);
    backlogs
}

impl Backlogs {
    pub(super) fn add(&mut self, backlog: &Backlog, slot: u32) {
        let new =
            Peak { slot, depth: saturated(backlog.depth), oldest_ms: saturated(millis(backlog.oldest)) };
        if new.depth == 0 || new.oldest_ms == 0 {
            return;
        }
        let (service, name) =
            (truncated(&backlog.service, NAME_BYTES_MAX), truncated(&backlog.queue, NAME_BYTES_MAX));
        if let Some(known) =
            self.0.iter_mut().find(|queue| *queue.service == *service && *queue.name == *name)
        {
            return known.add(new);
        }
        let queue = Queue { service: service.into(), name: name.into(), peaks: VecDeque::from([new]) };
        if self.0.len() < QUEUES_MAX {
            self.0.push(queue);
        } else if let Some(least) = self.0.iter_mut().min_by_key(|queue| queue.depth_max())
            && least.depth_max() < new.depth
        {
            *least = queue;
        }
    }

    /// Drops the peaks before the slot `oldest`.
    pub(super) fn expire(&mut self, oldest: u32) {
        self.0.retain_mut(|queue| {
            queue.peaks.retain(|peak| peak.slot >= oldest);
            !queue.peaks.is_empty()
        });
    }

    /// Omits the named queues of a service unless `shows_queues` allows them.
    pub(super) fn read(
        &self,
        reading: Reading<'_>,
        shows_queues: &dyn Fn(&str) -> bool,
    ) -> Vec<BacklogSeries> {
        let series = |queue: &Queue| {
            let mut steps: Vec<BacklogStep> = Vec::new();
            for peak in &queue.peaks {
                let Some(step) = reading.step(peak.slot) else { continue };
                let (depth, oldest_ms) = (u64::from(peak.depth), u64::from(peak.oldest_ms));
                match steps.last_mut().filter(|last| last.step == step) {
                    Some(last) => {
                        (last.depth, last.oldest_ms) = (last.depth.max(depth), last.oldest_ms.max(oldest_ms))
                    }
                    None => steps.push(BacklogStep { step, depth, oldest_ms }),
                }
            }
            let (service, queue) = (queue.service.to_string(), queue.name.to_string());
            (!steps.is_empty()).then_some(BacklogSeries { service, queue, steps })
        };
        let is_wanted = |queue: &&Queue| {
            reading.selects(&queue.service) && (queue.name.is_empty() || shows_queues(&queue.service))
        };
        self.0.iter().filter(is_wanted).filter_map(series).collect()
    }
}

impl Queue {
    fn add(&mut self, new: Peak) {
        if let Some(last) = self.peaks.back_mut().filter(|last| last.slot == new.slot) {
            (last.depth, last.oldest_ms) = (last.depth.max(new.depth), last.oldest_ms.max(new.oldest_ms));
        } else {
            self.peaks.reserve_exact(growth(self.peaks.len(), self.peaks.capacity()));
            self.peaks.push_back(new);
        }
    }

    fn depth_max(&self) -> u32 {
        self.peaks.iter().map(|peak| peak.depth).max().unwrap_or(0)
    }
}
