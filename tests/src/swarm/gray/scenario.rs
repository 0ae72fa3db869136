//! Derives a mesh, a load and gray faults from a random seed, and decides which calls have to succeed.

use std::time::Duration;

use qmesh::{Config, testing::Link};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom as _};

use super::gray_fault::GrayFault;
use crate::{millis, secs};

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    /// The nodes that serve. All nodes call, and all join through node 0.
    pub(super) instances: Vec<usize>,
    pub(super) preset: Preset,
    pub(super) link: Link,
    /// How long a handler takes.
    pub(super) work: Duration,
    /// The interval between a node's calls, whether or not the previous call has finished.
    pub(super) pace: Duration,
    pub(super) timeout: Duration,
    pub(super) episodes: Vec<Episode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preset {
    Local,
    Lan,
    Wan,
}

/// Faults that start and end together.
#[derive(Clone, Debug)]
pub(super) struct Episode {
    pub(super) gray_faults: Vec<GrayFault>,
    pub(super) length: Duration,
}

impl Scenario {
    /// Generates the random scenario of a seed.
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x64A7);
        let nodes = rng.random_range(3..=5);
        let mut instances: Vec<_> = (0..nodes).collect();
        instances.shuffle(&mut rng);
        instances.truncate(rng.random_range(2..=nodes));
        let episodes = (0..rng.random_range(1..=2)).map(|_| Episode::draw(&mut rng, nodes, &instances));
        Self {
            episodes: episodes.collect(),
            seed,
            nodes,
            instances,
            preset: [Preset::Local, Preset::Lan, Preset::Lan, Preset::Wan][rng.random_range(0..4)],
            link: Link::with_delay(millis([0, 1, 10][rng.random_range(0..3)])),
            work: millis([0, 2, 20][rng.random_range(0..3)]),
            pace: millis(rng.random_range(40..200)),
            timeout: [secs(1), Config::lan().call_timeout][rng.random_range(0..2)],
        }
    }

    /// Whether the node `caller` is running and can reach a healthy instance.
    pub(super) fn reaches_an_instance(&self, episode: &Episode, caller: usize) -> bool {
        let is_healthy =
            |node| episode.gray_faults.iter().all(|gray_fault| !gray_fault.makes_unhealthy(node));
        self.instances.iter().any(|node| episode.connects(caller, *node) && is_healthy(*node))
    }

    /// Whether the node `caller` is running and can reach the owner of every key. A key has one owner, which
    /// is not replaced until the failure detector declares it dead.
    pub(super) fn reaches_all_keys(&self, episode: &Episode, caller: usize) -> bool {
        self.instances.iter().all(|node| episode.connects(caller, *node))
    }
}

impl Preset {
    pub(super) fn config(self) -> Config {
        match self {
            Self::Local => Config::local(),
            Self::Lan => Config::lan(),
            Self::Wan => Config::wan(),
        }
    }
}

impl Episode {
    fn draw(rng: &mut StdRng, nodes: usize, instances: &[usize]) -> Self {
        let mut gray_faults = vec![GrayFault::draw(rng, nodes, instances)];
        // Add a second fault only on other nodes: two faults on the same node would mask each other.
        let second = GrayFault::draw(rng, nodes, instances);
        if rng.random_bool(0.5) && second.nodes().iter().all(|node| !gray_faults[0].nodes().contains(node)) {
            gray_faults.push(second);
        }
        Self { gray_faults, length: millis(rng.random_range(500..20_000)) }
    }

    /// Whether this node's process is running.
    pub(super) fn runs(&self, node: usize) -> bool {
        self.gray_faults.iter().all(|gray_fault| !gray_fault.stops(node))
    }

    /// Whether both nodes are running and have a path to each other.
    pub(super) fn connects(&self, one: usize, other: usize) -> bool {
        let is_cut =
            one != other && self.gray_faults.iter().any(|gray_fault| gray_fault.separates(one, other));
        self.runs(one) && self.runs(other) && !is_cut
    }
}
