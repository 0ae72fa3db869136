//! The problems that only show over time. Each must last, so that a short burst or a rolling restart is no finding.

use std::{collections::BTreeMap, time::Duration};

use super::{
    History, State,
    backlogs::{Peak, Queue},
    keys::KeyRecord,
};
use crate::{
    report::{Finding, history::key_phrase},
    telemetry::names::OTHER,
    time::duration::HumanDuration,
};

const CRASH_LOOP: &str = "crash_loop";
const ALL_CALLS_FAIL: &str = "all_calls_fail";
const HOT_KEY: &str = "hot_key";
const GROWING_BACKLOG: &str = "growing_backlog";
/// The kinds of findings that a history has.
#[cfg(feature = "opentelemetry")]
pub(crate) const KINDS: [&str; 4] = [CRASH_LOOP, ALL_CALLS_FAIL, HOT_KEY, GROWING_BACKLOG];

/// A node is in a crash loop if it has died this often within [`CRASH_WINDOW_MS`].
const CRASHES_MIN: u64 = 3;
const CRASH_WINDOW_MS: u64 = 10 * 60_000;
/// How long after the last death a crash loop is reported.
const CRASH_REPORTED_MS: u64 = 60_000;

/// A problem with calls lasts if it shows in [`LASTING_SLOTS`] of the latest slots, including the current one.
const RECENT_SLOTS: u32 = 4;
const LASTING_SLOTS: u32 = 3;
/// Minimum failures of an instance that fails every call. A client that polls once a second, and gets an expected
/// error, stays below this.
const FAILURES_MIN: u64 = 50;
/// The percentage that counts as every call. Calls that are still running make up the rest.
const ALL_PERCENT: u64 = 95;

/// A backlog grows if it has risen in [`LASTING_SLOTS`] of this many slots, by at least [`GROWTH_MIN`] in all.
const GROWTH_SLOTS: u32 = 30;
/// The least growth of a backlog that is reported.
const GROWTH_MIN: u32 = 10;
/// A backlog is not reported if it is smaller than this many slots ago, or if its oldest item is younger.
const BACKLOG_SLOTS: u32 = 6;

/// What the node knows about a service, given its name.
#[derive(Clone, Copy)]
pub(crate) struct ServiceFacts<'a> {
    /// The calls of internal services have no findings.
    pub(crate) is_internal: &'a dyn Fn(&str) -> bool,
    /// Whether every member may read its keys.
    pub(crate) shows_keys: &'a dyn Fn(&str) -> bool,
    /// Whether every member may read the names of its queues.
    pub(crate) shows_queues: &'a dyn Fn(&str) -> bool,
}

/// The recent calls that one service has handled.
#[derive(Default)]
struct Handled {
    calls: u64,
    failed: u64,
    /// A bit for each recent slot with a failure that is not blamed on the request.
    failing_slots: u32,
}

impl History {
    /// Returns the problems that the node called `node` sees now.
    pub(crate) fn findings(&self, node: &str, services: ServiceFacts<'_>) -> Vec<Finding> {
        let state = self.state.lock();
        let mut found = state.crash_loops(self.now_ms());
        found.extend(state.failing_services(node, services.is_internal));
        found.extend(state.hot_keys(node, services));
        found
            .extend(state.backlogs.0.iter().filter_map(|queue| growing_backlog(queue, state.slot, services)));
        found
    }
}

impl State {
    const fn first_recent_slot(&self) -> u32 {
        self.slot.saturating_sub(RECENT_SLOTS - 1)
    }

    fn crash_loops(&self, now_ms: u64) -> Vec<Finding> {
        // The number of deaths of each node, and the age of the last.
        let mut nodes: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for death in self.marks.crashes() {
            let ago_ms = now_ms.saturating_sub(death.at_ms);
            if ago_ms < CRASH_WINDOW_MS {
                let known = nodes.entry(&death.node).or_default();
                *known = (known.0 + 1, ago_ms);
            }
        }
        let finding = |(node, (deaths, ago_ms)): (&str, (u64, u64))| {
            let (minutes, ago) = (CRASH_WINDOW_MS / 60_000, duration(ago_ms));
            let what = format!(
                "{node} is in a crash loop: it died {deaths} times in {minutes} minutes, last {ago} ago"
            );
            let advice =
                "its process ends without a shutdown: check its output, its exit status and its memory limit";
            let is_looping = deaths >= CRASHES_MIN && ago_ms < CRASH_REPORTED_MS;
            is_looping.then(|| Finding::warning(CRASH_LOOP, node, what, advice).error())
        };
        nodes.into_iter().filter_map(finding).collect()
    }

    fn failing_services(&self, node: &str, is_internal: &dyn Fn(&str) -> bool) -> Vec<Finding> {
        let (mut services, first) = (BTreeMap::<String, Handled>::new(), self.first_recent_slot());
        self.series.visit_served(first, self.slot, &mut |service, point| {
            let handled = services.entry(service.to_owned()).or_default();
            handled.calls += u64::from(point.calls);
            handled.failed += u64::from(point.failed);
            handled.failing_slots |= u32::from(point.has_fault) << (point.slot - first);
        });
        let finding = |(service, Handled { calls, failed, failing_slots }): (String, Handled)| {
            let fails_all = failed >= FAILURES_MIN && failed * 100 >= calls * ALL_PERCENT;
            if !fails_all
                || failing_slots.count_ones() < LASTING_SLOTS
                || service == OTHER
                || is_internal(&service)
            {
                return None;
            }
            let what =
                format!("{service} on {node} fails every call: {failed} of the last {}", calls.max(failed));
            let advice = format!(
                "`qmesh trace --service {service}` lists the calls, and `qmesh trace ID` shows an error; give expected errors a `Code`, such as `NotFound`"
            );
            Some(Finding::warning(ALL_CALLS_FAIL, format!("{service} on {node}"), what, advice).error())
        };
        services.into_iter().filter_map(finding).collect()
    }

    /// Reports the hottest key of each service.
    fn hot_keys(&self, node: &str, services: ServiceFacts<'_>) -> Vec<Finding> {
        let ServiceFacts { is_internal, shows_keys, .. } = services;
        let recent = self.first_recent_slot()..=self.slot;
        let hot: Vec<&KeyRecord> = recent.flat_map(|slot| self.keys.hot_in(slot)).collect();
        let mut hottest: BTreeMap<&str, &KeyRecord> = BTreeMap::new();
        for &record in &hot {
            let slots = hot.iter().filter(|other| other.key == record.key && other.service == record.service);
            if slots.count() >= LASTING_SLOTS as usize && !is_internal(&record.service) {
                let known = hottest.entry(&record.service).or_insert(record);
                if record.calls > known.calls {
                    *known = record;
                }
            }
        }
        let finding = |KeyRecord { service, key, wait_ms, .. }: &KeyRecord| {
            let key = key_phrase(shows_keys(service).then_some(&**key));
            let what =
                format!("{key} of {service} on {node} is hot: its calls wait up to {}", duration(*wait_ms));
            let advice = "an entity runs one exclusive call at a time: make these calls faster, or spread them over more keys";
            Finding::warning(HOT_KEY, format!("{service} on {node}"), what, advice)
        };
        hottest.into_values().map(finding).collect()
    }
}

/// Checks a named queue. A service's own queue has the finding `queue` long before.
fn growing_backlog(queue: &Queue, slot: u32, services: ServiceFacts<'_>) -> Option<Finding> {
    let Queue { service, name, peaks } = queue;
    let now = peaks.back().filter(|peak| peak.slot == slot && !name.is_empty())?;
    let since = |slots: u32| peaks.iter().filter(move |peak| peak.slot + slots >= slot);
    let depths = || since(GROWTH_SLOTS).map(|peak: &Peak| peak.depth);
    let rises = depths().zip(depths().skip(1)).filter(|(before, after)| after > before).count();
    let is_growing = rises >= LASTING_SLOTS as usize
        && now.depth >= depths().next()?.saturating_add(GROWTH_MIN)
        && now.depth >= since(BACKLOG_SLOTS).next()?.depth
        && u64::from(now.oldest_ms) >= super::start_ms(BACKLOG_SLOTS);
    let oldest = duration(now.oldest_ms.into());
    let name =
        if (services.shows_queues)(service) { name.to_string() } else { format!("a queue of {service}") };
    let what =
        format!("the backlog of {name} has grown to {}, and the oldest has waited for {oldest}", now.depth);
    let advice =
        "check that its receivers run and acknowledge, or start more; `qmesh history` shows when it began";
    is_growing.then(|| Finding::warning(GROWING_BACKLOG, name, what, advice))
}

const fn duration(ms: u64) -> HumanDuration {
    HumanDuration(Duration::from_millis(ms))
}
