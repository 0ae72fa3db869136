//! Live traffic measurement, which is active only while a control client is *watching*: polling the node for
//! its traffic or for tapped calls.
//!
//! Each traffic query extends the measurement by [`LEASE`]. While the measurement is inactive, a call checks
//! only one flag. While it is active, up to about [`UNSAMPLED_RATE_MAX`] calls per second are measured
//! individually. Above that rate, 1 in `weight` calls is sampled, and each sample counts `weight` times.
//! Sampling is random, so that a periodic load is represented evenly. Calls that handlers wait for are always
//! recorded, because any of them could be part of a deadlock.

mod called;
mod flows;
mod names;
mod taps;
mod waits;

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{
            AtomicU8, AtomicU64,
            Ordering::{AcqRel, Acquire, Relaxed},
        },
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub(crate) use called::{CalledMethod, WatchedCall, tap_payload};
pub(crate) use flows::FlowGuard;
use flows::{Direction, FlowKey, Flows};
use names::ServiceNames;
use taps::Taps;
use waits::Waits;

use crate::{
    call::{Failure, inherited::Handler},
    random::Random,
    report::{Tap, TapQuery, Traffic},
    supervisor::TaskGroup,
    task::{self, Tasks},
    time::duration::micros,
};

/// How long a node measures after the last query.
const LEASE: Duration = Duration::from_secs(10);
/// The rate in calls per second up to which every call is measured.
const UNSAMPLED_RATE_MAX: u64 = 1000;
/// The weight of a sample above [`UNSAMPLED_RATE_MAX`], until the rate is known.
const INITIAL_WEIGHT: u64 = 16;
/// The maximum weight of a sample.
const WEIGHT_MAX: u64 = 1024;
/// How often the rate is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// After this time without a sample, the rate estimate is reset.
const RESET_AFTER: Duration = Duration::from_millis(500);

/// The bits of [`Watch::active`]: whether traffic is measured, and whether calls are tapped.
const MEASURING: u8 = 1;
const TAPPING: u8 = 2;

/// Measures the calls of one node.
pub(crate) struct Watch {
    /// The loop that ends the leases.
    pub(crate) expiry: TaskGroup,
    node: String,
    /// The active kinds of watching, as flags.
    active: AtomicU8,
    lease: Mutex<Lease>,
    /// The origin of the timestamps in traffic reports.
    epoch: Instant,
    sample_rate: SampleRate,
    /// The call rates and latencies, per caller and method.
    flows: Flows,
    /// The outgoing calls that handlers are waiting for.
    waits: Waits,
    /// The taps, which capture individual calls for `qmesh tap`.
    taps: Taps,
    names: ServiceNames,
    random: Random,
}

/// The time span for which the node is watched. Each query extends it.
#[derive(Debug)]
struct Lease {
    /// When the measurement started.
    since: Instant,
    /// The expiry time for each of the flags [`MEASURING`] and [`TAPPING`].
    until: [(u8, Instant); 2],
}

/// The rate of calls, estimated from the samples.
#[derive(Debug)]
struct SampleRate {
    weight: AtomicU64,
    /// The calls in the current window.
    calls: AtomicU64,
    /// The start of the window in microseconds.
    since: AtomicU64,
}

thread_local! {
    /// How many calls of this thread are skipped before the next sample, and the weight for which
    /// that number was drawn.
    static SKIPS_LEFT: Cell<(usize, u64)> = const { Cell::new((0, 0)) };
}

impl Watch {
    /// Creates the watch for the node with the name `node`.
    pub(crate) fn new(node: &str) -> Self {
        let now = Instant::now();
        Self {
            expiry: TaskGroup::default(),
            node: node.to_owned(),
            active: AtomicU8::new(0),
            lease: Mutex::new(Lease { since: now, until: [(MEASURING, now), (TAPPING, now)] }),
            epoch: now,
            sample_rate: SampleRate {
                weight: AtomicU64::new(1),
                calls: AtomicU64::new(0),
                since: AtomicU64::new(0),
            },
            flows: Flows::default(),
            waits: Waits::default(),
            taps: Taps::default(),
            names: ServiceNames::default(),
            random: Random::default(),
        }
    }

    /// Registers a service name that differs from its contract's name. `address` is the memory address that
    /// identifies the service.
    pub(crate) fn name_service(&self, address: usize, name: Arc<str>) {
        self.names.set(address, name);
    }

    /// Removes the name of a stopped service, since another service may reuse its address.
    pub(crate) fn forget_service(&self, address: usize) {
        self.names.remove(address);
    }

    /// Returns the name of the service that `handler` belongs to.
    pub(crate) fn service_of(&self, handler: Handler) -> String {
        self.names.of(handler)
    }

    /// Whether a control client is watching: measuring traffic or tapping calls.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.active.load(Relaxed) != 0
    }

    /// The weight of a call that starts or finishes now. `None` if the call is not measured.
    #[cold]
    pub(crate) fn sample_weight(&self) -> Option<u64> {
        if self.active.load(Relaxed) & MEASURING == 0 {
            return None;
        }
        let weight = self.sample_rate.weight.load(Relaxed);
        if weight > 1 {
            let (skips, drawn_for) = SKIPS_LEFT.get();
            // If the skip count was drawn for another weight, draw it again.
            let skips = if drawn_for == weight { skips } else { self.random.below(mean_interval(weight)) };
            if let Some(skips) = skips.checked_sub(1) {
                SKIPS_LEFT.set((skips, weight));
                return None;
            }
            // Draw the next skip count, so that on average one in `weight` calls is measured.
            SKIPS_LEFT.set((self.random.below(2 * mean_interval(weight) - 1), weight));
        }
        self.sample_rate.add_sample(weight, self.clock_us(Instant::now()));
        Some(weight)
    }

    /// Starts or extends the measurement. The task that expires the lease is spawned in `tasks`.
    pub(crate) fn extend_measurement(self: &Arc<Self>, tasks: &Tasks) {
        self.extend_lease(MEASURING, tasks);
    }

    /// Starts or extends the kind of watching that `flag` selects: `MEASURING` or `TAPPING`.
    fn extend_lease(self: &Arc<Self>, flag: u8, tasks: &Tasks) {
        let now = Instant::now();
        let mut lease = self.lease.lock();
        for (_, until) in lease.until.iter_mut().filter(|(kind, _)| *kind == flag) {
            *until = now + LEASE;
        }
        let before = self.active.load(Acquire);
        if before & flag != 0 {
            self.sample_rate.reset_if_stale(self.clock_us(now));
            return;
        }
        if flag == MEASURING {
            lease.since = now;
            self.flows.clear();
            self.sample_rate.restart(self.clock_us(now));
        }
        self.active.fetch_or(flag, AcqRel);
        drop(lease);
        if before == 0 {
            let watch = Arc::clone(self);
            task::spawn_in(tasks, async move { watch.expiry.supervise(|| watch.expire_leases()).await });
        }
    }

    /// Stops each kind of watching when its lease expires.
    async fn expire_leases(&self) {
        while let Some(next) = self.end_leases(Instant::now()) {
            sleep_until(next).await;
        }
    }

    /// Ends the expired leases, and returns the next expiry time, if any.
    fn end_leases(&self, now: Instant) -> Option<Instant> {
        let lease = self.lease.lock();
        let mut next = None;
        for (kind, until) in lease.until {
            if self.active.load(Acquire) & kind == 0 {
                continue;
            }
            if until > now {
                next = Some(next.map_or(until, |next: Instant| next.min(until)));
                continue;
            }
            self.active.fetch_and(!kind, AcqRel);
            if kind == MEASURING { self.flows.clear() } else { self.taps.clear() }
        }
        next
    }

    fn clock_us(&self, at: Instant) -> u64 {
        micros(at.saturating_duration_since(self.epoch))
    }

    /// The measured traffic.
    pub(crate) fn read(&self) -> Traffic {
        let now = Instant::now();
        let since = self.lease.lock().since;
        let waits::WaitList { waiting, left_out: waiting_left_out } = self.waits.read(now);
        Traffic {
            clock_us: self.clock_us(now),
            since_us: self.clock_us(since),
            flows: self.flows.read(Direction::Calls),
            served: self.flows.read(Direction::Serves),
            waiting,
            waiting_left_out,
            ..Traffic::default()
        }
    }

    /// Returns the calls since the last query, or waits for new ones.
    ///
    /// # Errors
    /// Fails if too many different services are being tapped.
    pub(crate) async fn tap(self: &Arc<Self>, query: &TapQuery, tasks: &Tasks) -> Result<Tap, Failure> {
        self.extend_lease(TAPPING, tasks);
        self.taps.wait(query).await
    }

    /// Starts counting a call that a local service receives from the caller `from` on the node `node`.
    pub(crate) fn serve(
        &self,
        from: String,
        node: &str,
        service: &str,
        method: &str,
        weight: u64,
    ) -> FlowGuard {
        let [node, service, method] = [node, service, method].map(str::to_owned);
        self.flows.begin(Direction::Serves, FlowKey { from, node, service, method }, weight)
    }
}

impl SampleRate {
    fn restart(&self, now_us: u64) {
        self.weight.store(1, Relaxed);
        self.calls.store(0, Relaxed);
        self.since.store(now_us, Relaxed);
    }

    /// Resets the rate estimate after a long time without a sample.
    fn reset_if_stale(&self, now_us: u64) {
        if now_us.saturating_sub(self.since.load(Relaxed)) > micros(RESET_AFTER) {
            self.restart(now_us);
        }
    }

    /// Counts a measured call with its weight.
    fn add_sample(&self, weight: u64, now_us: u64) {
        let window = micros(WINDOW);
        let calls = self.calls.fetch_add(weight, Relaxed) + weight;
        let allowed = UNSAMPLED_RATE_MAX * window / 1_000_000;
        if weight == 1 && calls > allowed {
            self.weight.store(INITIAL_WEIGHT, Relaxed);
        }
        let since = self.since.load(Relaxed);
        let elapsed_us = now_us.saturating_sub(since);
        // If several threads notice the end of the window, only one starts the next window.
        if elapsed_us >= window && self.since.compare_exchange(since, now_us, Relaxed, Relaxed).is_ok() {
            self.calls.store(0, Relaxed);
            self.weight.store(weight_of(calls * window / elapsed_us, allowed), Relaxed);
        }
    }
}

/// Returns the sampling weight for `calls` calls per window. It is 1 below `allowed` calls. Otherwise it is a
/// power of two from 2 to `WEIGHT_MAX`, chosen so that about `allowed` calls are sampled (from half to twice
/// as many).
fn weight_of(calls: u64, allowed: u64) -> u64 {
    match calls / allowed {
        0 => 1,
        times => (1 << times.ilog2()).clamp(2, WEIGHT_MAX),
    }
}

fn mean_interval(weight: u64) -> usize {
    usize::try_from(weight).unwrap_or(usize::MAX)
}

impl_debug!(Watch, it => { open: it.active });

#[cfg(test)]
mod tests;
