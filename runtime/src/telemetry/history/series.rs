//! The calls of each method, slot by slot, as the caller or as the service sees them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{NAME_BYTES_MAX, Reading, growth, sampler::Sampler, saturated, truncated};
use crate::{
    report::{
        Latency,
        history::{CallCounts, CallSeries, Side},
    },
    telemetry::{MethodName, names::OTHER},
    time::duration::micros,
};

/// Maximum series of a node, each of at most 12 KiB. Further methods share the series `_OTHER`.
const SERIES_MAX: usize = 384;
/// The calls of a slot that are all measured. A million calls give about 2,000 samples.
const FULLY_SAMPLED: u64 = 32;
/// The same for one-way sends. A sample costs as much as a whole send.
const FULLY_SAMPLED_SENDS: u64 = 4;

/// All series of a node.
#[derive(Default)]
pub(super) struct SeriesTable {
    series: BTreeMap<SeriesName, Arc<Series>>,
    /// Whether the last slot had calls.
    was_active: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SeriesName {
    side: Side,
    service: Box<str>,
    method: Box<str>,
}

/// The calls of one method, on one side.
#[derive(Debug, Default)]
pub(crate) struct Series {
    sampler: Sampler,
    state: Mutex<SeriesState>,
}

#[derive(Debug, Default)]
struct SeriesState {
    /// The failures of the current slot. The sampler counts its calls.
    failed: u64,
    refused: u64,
    has_fault: bool,
    latency: Vec<(u16, u64)>,
    /// The closed slots in which something happened, oldest first.
    points: VecDeque<Point>,
}

/// The calls of one slot. A call counts where it starts, and its failure and latency where it ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) slot: u32,
    pub(super) calls: u32,
    pub(super) failed: u32,
    refused: u32,
    /// Whether a handler failed by its own fault, as far as its error tells.
    pub(super) has_fault: bool,
    /// The buckets of p50 and p99, if a sample ended.
    latency: Option<[u8; 2]>,
}

/// A sampled call. Dropping it records its latency.
#[derive(Debug)]
pub(crate) struct Sample {
    series: Arc<Series>,
    weight: u64,
    since: Instant,
}

impl SeriesName {
    pub(super) fn new(side: Side, MethodName { service, method }: MethodName<'_>) -> Self {
        Self {
            side,
            service: truncated(service, NAME_BYTES_MAX).into(),
            method: truncated(method, NAME_BYTES_MAX).into(),
        }
    }
}

impl SeriesTable {
    pub(super) fn get(&self, name: &SeriesName) -> Option<Arc<Series>> {
        self.series.get(name).cloned()
    }

    pub(super) fn get_or_add(&mut self, mut name: SeriesName) -> Arc<Series> {
        if self.series.len() >= SERIES_MAX && !self.series.contains_key(&name) {
            name = SeriesName::new(name.side, MethodName { service: OTHER, method: OTHER });
        }
        Arc::clone(self.series.entry(name).or_default())
    }

    /// Whether this slot or the last one had calls.
    pub(super) fn is_active(&self) -> bool {
        self.was_active || self.has_calls()
    }

    fn has_calls(&self) -> bool {
        self.series.values().any(|series| series.sampler.calls() > 0)
    }

    /// Closes `slot`. Drops the points before the slot `oldest`, and the empty series that nothing counts in.
    pub(super) fn close(&mut self, slot: u32, oldest: u32) {
        self.was_active = self.has_calls();
        self.series.retain(|_, series| {
            let is_shared = Arc::strong_count(series) > 1;
            series.close(slot, oldest) || is_shared
        });
    }

    /// Calls `visit` with the service's name for each point of a served method since the slot `first`.
    pub(super) fn visit_served(&self, first: u32, slot: u32, visit: &mut dyn FnMut(&str, Point)) {
        for (name, series) in self.series.iter().filter(|(name, _)| name.side == Side::Served) {
            for point in series.points(first, slot) {
                visit(&name.service, point);
            }
        }
    }

    /// Returns the series of each method of the query's service, or else the sum for each service.
    pub(super) fn read(
        &self,
        reading: Reading<'_>,
        slot: u32,
        is_internal: &dyn Fn(&str) -> bool,
    ) -> Vec<CallSeries> {
        let is_by_method = reading.query.service.is_some();
        let mut all: Vec<CallSeries> = Vec::new();
        for (SeriesName { side, service, method }, series) in self.series.iter() {
            if !reading.selects(service) || (!is_by_method && is_internal(service)) {
                continue;
            }
            if is_by_method
                || !all.last().is_some_and(|last| last.side == *side && *last.service == **service)
            {
                let method = if is_by_method { method.to_string() } else { String::new() };
                all.push(CallSeries { side: *side, service: service.to_string(), method, steps: Vec::new() });
            }
            let Some(sum) = all.last_mut() else { continue };
            for point in series.points(0, slot) {
                if let Some(step) = reading.step(point.slot) {
                    point.counts(step).add_to(&mut sum.steps);
                }
            }
        }
        all.retain(|series| !series.steps.is_empty());
        all
    }
}

impl Series {
    /// Counts a call. If this returns `false`, the caller must [`sample`](Self::sample) it.
    #[inline]
    pub(crate) fn skips(&self) -> bool {
        self.sampler.skips()
    }

    /// Starts to measure a call that began at `since`.
    #[cold]
    pub(crate) fn sample(self: &Arc<Self>, since: Instant) -> Sample {
        // With gaps that grew like the count, a few late samples would decide the p99.
        let weight = self.sampler.draw(|calls| if calls < FULLY_SAMPLED { 0 } else { calls.isqrt() });
        Sample { series: Arc::clone(self), weight, since }
    }

    /// Like [`sample`](Self::sample), for a one-way send.
    #[cold]
    pub(crate) fn sample_send(self: &Arc<Self>, since: Instant) -> Sample {
        Sample {
            series: Arc::clone(self),
            weight: self.sampler.draw(|sends| sends / FULLY_SAMPLED_SENDS),
            since,
        }
    }

    /// Counts calls without sampling them.
    pub(crate) fn add_calls(&self, calls: u64) {
        self.sampler.add(calls);
    }

    /// Records that a counted call did not return a value.
    pub(crate) fn add_failure(&self) {
        self.state.lock().failed += 1;
    }

    /// Like [`add_failure`](Self::add_failure), for a handler whose error does not blame the request.
    pub(crate) fn add_fault(&self) {
        let mut state = self.state.lock();
        (state.failed, state.has_fault) = (state.failed + 1, true);
    }

    /// Records a call whose handler never started. Its caller may have retried it elsewhere.
    pub(crate) fn add_refusal(&self) {
        self.state.lock().refused += 1;
    }

    /// Returns whether any point is left.
    fn close(&self, slot: u32, oldest: u32) -> bool {
        let mut state = self.state.lock();
        let point = state.current(slot, self.sampler.restart()).filter(|_| slot >= oldest);
        let mut points = std::mem::take(&mut *state).points;
        while points.front().is_some_and(|point| point.slot < oldest) {
            points.pop_front();
        }
        if let Some(point) = point {
            points.reserve_exact(growth(points.len(), points.capacity()));
            points.push_back(point);
        }
        if !points.is_empty() {
            state.points = points;
        }
        !state.points.is_empty()
    }

    /// The points from the slot `first` to the current one.
    fn points(&self, first: u32, current: u32) -> Vec<Point> {
        let state = self.state.lock();
        let skipped = state.points.partition_point(|point| point.slot < first);
        state.points.range(skipped..).copied().chain(state.current(current, self.sampler.calls())).collect()
    }
}

impl SeriesState {
    /// The point of the current slot, unless nothing has happened.
    fn current(&self, slot: u32, calls: u64) -> Option<Point> {
        let bucket = |share| {
            let upper_us = Latency::quantile_us(&self.latency, share)?;
            u8::try_from(Latency::bucket(upper_us - 1)).ok()
        };
        let latency = bucket(0.5).zip(bucket(0.99)).map(<[u8; 2]>::from);
        let [calls, failed, refused] = [calls, self.failed, self.refused].map(saturated);
        let is_empty = calls == 0 && failed == 0 && refused == 0 && latency.is_none();
        (!is_empty).then_some(Point { slot, calls, failed, refused, has_fault: self.has_fault, latency })
    }
}

impl Point {
    fn counts(self, step: u64) -> CallCounts {
        let upper_us = |bucket: u8| Latency::upper_us(bucket.into());
        let [p50_us, p99_us] = self.latency.map_or([0, 0], |buckets| buckets.map(upper_us));
        let [calls, failed, refused] = [self.calls, self.failed, self.refused].map(u64::from);
        CallCounts { step, calls, failed, refused, p50_us, p99_us }
    }
}

// === impl Sample ===

impl Drop for Sample {
    fn drop(&mut self) {
        let bucket = Latency::bucket(micros(self.since.elapsed()));
        Latency::add(&mut self.series.state.lock().latency, &[(bucket, self.weight)]);
    }
}
