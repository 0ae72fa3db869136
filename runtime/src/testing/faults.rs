//! Fault injection for a test mesh, manually or from a seeded plan.

use std::{num::NonZeroU64, time::Duration};

use futures_util::future::join_all;
use qmesh_transport::Link;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::sleep;

use crate::testing::{Mesh, Sickness, checks::CONVERGENCE_TIMEOUT};

/// A fault, or its repair. Nodes are given by number.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Fault {
    /// Kills a node.
    Crash(usize),
    /// Shuts a node down gracefully.
    Stop(usize),
    /// Starts a node. If the node is running, it is killed first.
    Restart(usize),
    /// Partitions two nodes from each other.
    Cut(usize, usize),
    /// Partitions a node from all others.
    Isolate(usize),
    /// Restores all links of a node.
    Rejoin(usize),
    /// Blocks traffic from the first node to the second, in this direction only.
    CutOneWay(usize, usize),
    /// Restores the link between two nodes.
    Heal(usize, usize),
    /// Sets the properties of the link between two nodes in both directions.
    Link(usize, usize, Link),
    /// Adds a delay to the node's handlers that [opt in](super::Site::be_slow).
    Slow(usize, Duration),
    /// Shifts a node's clock by this many milliseconds. Its next incarnation number comes from that clock.
    /// Timers do not see the shift, so a positive one imitates a suspend.
    ClockJump(usize, i64),
    /// [Pauses](Mesh::pause) a node.
    Pause(usize),
    /// Resumes a paused node.
    Resume(usize),
    /// Limits the link between two nodes to this many bytes per second in each direction. `None` lifts the limit.
    Bandwidth(usize, usize, Option<NonZeroU64>),
    /// Injects a gray failure into a node's program.
    Sick(usize, Sickness),
    /// Clears a node's gray failure.
    Cure(usize),
    /// Kills all [seed nodes](super::MeshBuilder::seed_nodes).
    LoseSeeds,
}

/// A schedule of faults. [`Mesh::play`] executes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FaultPlan {
    /// The faults in chronological order, with their offsets from the start of the plan.
    pub steps: Vec<(Duration, Fault)>,
}

impl FaultPlan {
    /// Generates a plan from a seed for this many nodes, with at most `faults` faults within `duration`.
    ///
    /// Each seed uses only a subset of the fault kinds. A mesh that suffers all kinds at once rarely makes
    /// enough progress to expose the effect of any single kind.
    #[must_use]
    pub fn draw(seed: u64, nodes: usize, faults: usize, duration: Duration) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xFA17);
        let mut kinds: Vec<u32> = (0..FAULT_KINDS).filter(|_| rng.random_bool(0.5)).collect();
        if kinds.is_empty() {
            kinds.push(rng.random_range(0..FAULT_KINDS));
        }
        let mut steps = Vec::new();
        while nodes > 1 && steps.len() < faults {
            let at = duration.mul_f64(rng.random());
            // The fault lasts from microseconds to seconds, with the same probability for each order of
            // magnitude.
            let fault_duration = Duration::from_micros(1 << rng.random_range(4..24_u32));
            let (action, repair) = fault_and_repair(&mut rng, nodes, kinds[steps.len() % kinds.len()]);
            steps.push((at, action));
            steps.extend(repair.map(|repair| ((at + fault_duration).min(duration), repair)));
        }
        steps.truncate(faults);
        steps.sort_by_key(|(at, _)| *at);
        Self { steps }
    }
}

const FAULT_KINDS: u32 = 8;

/// Draws a fault of the given kind, and its repair.
fn fault_and_repair(rng: &mut StdRng, nodes: usize, kind: u32) -> (Fault, Option<Fault>) {
    let one = rng.random_range(0..nodes);
    let other = (one + rng.random_range(1..nodes)) % nodes;
    let millis = |rng: &mut StdRng, max_ms| Duration::from_millis(rng.random_range(0..max_ms));
    match kind {
        0 => (Fault::Crash(one), Some(Fault::Restart(one))),
        1 => (Fault::Stop(one), Some(Fault::Restart(one))),
        2 => (Fault::Cut(one, other), Some(Fault::Heal(one, other))),
        3 => (Fault::CutOneWay(one, other), Some(Fault::Heal(one, other))),
        4 => {
            let link = Link {
                delay: millis(rng, 200),
                jitter: millis(rng, 200),
                loss: f64::from(rng.random_range(0..30_u32)) / 100.0,
            };
            (Fault::Link(one, other, link), Some(Fault::Link(one, other, Link::default())))
        }
        5 => (Fault::Isolate(one), Some(Fault::Rejoin(one))),
        6 => (Fault::Slow(one, millis(rng, 500)), Some(Fault::Slow(one, Duration::ZERO))),
        _ => (Fault::ClockJump(one, rng.random_range(-3_600_000..3_600_000)), Some(Fault::Restart(one))),
    }
}

impl Mesh {
    /// Injects a fault immediately.
    ///
    /// # Panics
    /// Panics if there is no node with that number.
    pub async fn inject(&self, fault: Fault) {
        self.log.note(format!("fault {fault:?}"));
        match fault {
            Fault::Crash(number) => self.crash(number),
            Fault::Stop(number) => self.stop(number).await,
            Fault::Restart(number) => self.restart(number).await,
            Fault::Cut(one, other) => self.cut(one, other),
            Fault::CutOneWay(from, to) => self.cut_one_way(from, to),
            Fault::Isolate(number) => self.for_each_peer(number, |one, other| self.network.cut(one, other)),
            Fault::Rejoin(number) => self.for_each_peer(number, |one, other| self.network.heal(one, other)),
            Fault::Heal(one, other) => self.network.heal(self.site(one).name(), self.site(other).name()),
            Fault::Link(one, other, link) => {
                self.network.set_link(self.site(one).name(), self.site(other).name(), link);
            }
            Fault::Slow(number, by) => self.site(number).slow_down(by),
            Fault::ClockJump(number, by_ms) => self.shift_clock(number, by_ms),
            Fault::Pause(number) => self.pause(number),
            Fault::Resume(number) => self.resume(number),
            Fault::Bandwidth(one, other, limit) => {
                self.network.set_bandwidth(self.site(one).name(), self.site(other).name(), limit);
            }
            Fault::Sick(number, sickness) => self.site(number).set_sickness(Some(sickness)),
            Fault::Cure(number) => self.site(number).set_sickness(None),
            Fault::LoseSeeds => (0..self.seed_nodes).for_each(|number| self.crash(number)),
        }
    }

    fn for_each_peer(&self, number: usize, action: impl Fn(&str, &str)) {
        let one = self.site(number);
        for other in (0..self.len()).filter(|other| *other != number) {
            action(one.name(), self.site(other).name());
        }
    }

    /// Partitions two nodes from each other.
    ///
    /// # Panics
    /// Panics if there is no node with that number.
    #[doc(alias = "partition")]
    pub fn cut(&self, one: usize, other: usize) {
        self.network.cut(self.site(one).name(), self.site(other).name());
    }

    /// Blocks traffic from one node to the other, in this direction only.
    ///
    /// # Panics
    /// Panics if there is no node with that number.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.network.cut_one_way(self.site(from).name(), self.site(to).name());
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.network.heal_all();
    }

    /// Injects each fault of a plan at its scheduled time. A node that is slow to shut down does not delay
    /// later faults.
    ///
    /// # Panics
    /// See [`inject`](Self::inject).
    pub async fn play(&self, plan: &FaultPlan) {
        let step = |(at, fault)| async move {
            sleep(at).await;
            self.inject(fault).await;
        };
        join_all(plan.steps.iter().copied().map(step)).await;
    }

    /// Repairs all faults: restores links, clears delays and gray failures, resumes paused nodes and restarts
    /// stopped ones. Waits for membership to converge, and returns the time that this took.
    ///
    /// # Panics
    /// Panics if the nodes do not converge within 20 seconds.
    #[doc(alias = "repair")]
    pub async fn mend(&self) -> Duration {
        self.log.note("mend");
        self.heal();
        for number in 0..self.len() {
            for other in 0..number {
                let (one, other) = (self.site(number), self.site(other));
                self.network.set_link(one.name(), other.name(), Link::default());
                self.network.set_bandwidth(one.name(), other.name(), None);
            }
            self.site(number).slow_down(Duration::ZERO);
            self.site(number).set_sickness(None);
            self.resume(number);
            if self.running(number).is_none() {
                self.restart(number).await;
            }
        }
        self.agree(CONVERGENCE_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_plan() {
        let draw = |seed| FaultPlan::draw(seed, 5, 20, Duration::from_secs(30));
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        for (at, _) in (0..100).flat_map(|seed| draw(seed).steps) {
            assert!(at <= Duration::from_secs(30));
        }
        let has = |predicate: fn(&Fault) -> bool| {
            (0..100).any(|seed| draw(seed).steps.iter().any(|(_, fault)| predicate(fault)))
        };
        assert!(
            has(|fault| matches!(fault, Fault::Crash(_))) && has(|fault| matches!(fault, Fault::Stop(_)))
        );
        assert!(
            has(|fault| matches!(fault, Fault::CutOneWay(..)))
                && has(|fault| matches!(fault, Fault::Cut(..)))
        );
        assert!(
            has(|fault| matches!(fault, Fault::Link(..))) && has(|fault| matches!(fault, Fault::Slow(..)))
        );
        assert!(has(|fault| matches!(fault, Fault::ClockJump(..))));
    }
}
