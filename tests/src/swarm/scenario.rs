//! The scenario of a seed: how many nodes, which of them serve, which calls are made, and which
//! faults happen.

use std::time::Duration;

use qmesh::testing::{FaultPlan, Link};
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Number of kinds of calls. Each seed uses a subset.
pub(super) const CALL_KINDS: usize = 9;

/// A mesh, its load and its faults.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    /// For each node, the capacity of its service's queue, if it serves.
    pub(super) serving: Vec<Option<usize>>,
    /// The fraction of calls whose handler panics.
    pub(super) panics: f64,
    pub(super) link: Link,
    /// Maximum number of unacknowledged one-way sends on a channel. This limits the backlog at a slow service
    /// after all faults are repaired.
    pub(super) one_way_window: u64,
    pub(super) callers: usize,
    /// The relative frequency of each kind of call.
    pub(super) weights: [u32; CALL_KINDS],
    /// The maximum delay between a caller's calls.
    pub(super) call_delay_max: Duration,
    /// The maximum duration of a handler, in milliseconds.
    pub(super) work_ms: u64,
    /// The fraction of calls that the caller abandons before the response.
    pub(super) abandoned: f64,
    pub(super) duration: Duration,
    /// The faults, and the times at which they are injected.
    pub(super) plan: FaultPlan,
}

impl Scenario {
    /// Generates the random scenario of a seed.
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = rng.random_range(2..=7);
        let mut serving: Vec<_> =
            (0..nodes).map(|_| rng.random_bool(0.6).then(|| queue_capacity(&mut rng))).collect();
        let guaranteed_server = rng.random_range(0..nodes);
        serving[guaranteed_server] = Some(queue_capacity(&mut rng));
        let millis = |rng: &mut StdRng, most: u64| Duration::from_millis(rng.random_range(0..most));
        let link = match rng.random_range(0..3) {
            0 => Link::default(),
            1 => Link::with_delay(millis(&mut rng, 20)),
            _ => Link { delay: millis(&mut rng, 5), jitter: millis(&mut rng, 20), loss: 0.02 },
        };
        let mut weights =
            [(); CALL_KINDS].map(|()| if rng.random_bool(0.6) { rng.random_range(1..10) } else { 0 });
        weights[rng.random_range(0..CALL_KINDS)] += 1;
        let duration = Duration::from_secs(rng.random_range(5..30));
        let faults = rng.random_range(0..24);
        Self {
            seed,
            nodes,
            serving,
            panics: if rng.random_bool(0.2) { 0.005 } else { 0.0 },
            link,
            one_way_window: [1, 4, 16, 64][rng.random_range(0..4)],
            callers: rng.random_range(1..=12),
            weights,
            call_delay_max: millis(&mut rng, 200) + Duration::from_millis(1),
            work_ms: rng.random_range(1..100),
            abandoned: if rng.random_bool(0.3) { 0.1 } else { 0.0 },
            duration,
            plan: FaultPlan::draw(seed, nodes, faults, duration),
        }
    }

    /// Shortens the scenario to at most `duration`.
    pub(super) fn shorten_to(mut self, duration: Duration) -> Self {
        let factor = duration.as_secs_f64() / self.duration.as_secs_f64();
        if factor < 1.0 {
            self.duration = duration;
            self.plan.steps.iter_mut().for_each(|(at, _)| *at = at.mul_f64(factor));
        }
        self
    }
}

/// Picks a queue capacity. Short queues shed load, and long queues delay calls.
fn queue_capacity(rng: &mut StdRng) -> usize {
    [1, 2, 8, 64, 1024][rng.random_range(0..5)]
}
