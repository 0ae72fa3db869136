//! Simulated rollouts: how often the judge is wrong.

use super::*;
use crate::{
    policy::{canary::counts::End, model::Share},
    random::Random,
};

const ROLLOUTS: u64 = 1000;
const TICKS_MAX: u64 = 20_000;

/// How the canary differs from the stable version.
#[derive(Clone, Copy)]
struct Version {
    failures: f64,
    latency: f64,
}

const SAME: Version = Version { failures: 1.0, latency: 1.0 };

/// A seeded mesh, whose traffic, failure rate and latency distribution depend on the seed.
struct Traffic {
    random: Random,
    calls_per_tick: usize,
    failure_rate: f64,
    median_us: f64,
    /// The standard deviation of the latency's logarithm.
    spread: f64,
    /// The remaining ticks of a shared fault, and the fraction of calls that it fails.
    burst: (usize, f64),
}

impl Traffic {
    fn new(seed: u64) -> Self {
        let random = Random::seeded(seed);
        let (calls_per_tick, failure_rate) = (100 + random.below(200), random.share(0.005..0.02));
        let (median_us, spread) = (random.share(2e3..200e3), random.share(0.0..1.0));
        Self { random, calls_per_tick, failure_rate, median_us, spread, burst: (0, 0.0) }
    }

    /// About one tick in fifteen is in a burst, which fails up to all calls and makes the others slower.
    fn tick(&mut self, share: Share, canary: Version) -> Report {
        let (random, mut report) = (&self.random, Report::default());
        self.burst = match self.burst {
            (0, _) if random.below(150) == 0 => (random.below(20), random.share(0.05..1.2)),
            (0, _) => (0, 0.0),
            (left, rate) => (left - 1, rate),
        };
        for _ in 0..self.calls_per_tick {
            let (counts, version) =
                if share.draw(random) { (&mut report.canary, canary) } else { (&mut report.stable, SAME) };
            let fails = |rate| random.share(0.0..1.0) < rate;
            let has_failed = fails(self.burst.1) || fails(self.failure_rate * version.failures);
            // The sum of three uniform numbers is nearly normal.
            let normal = random.share(-1.0..1.0) + random.share(-1.0..1.0) + random.share(-1.0..1.0);
            let us =
                self.median_us * (self.spread * normal).exp() * version.latency * (1.0 + 9.0 * self.burst.1);
            counts.count(
                if has_failed { End::Failure } else { End::Success },
                Some(Duration::from_secs_f64(us / 1e6)),
            );
        }
        report
    }
}

fn canary() -> Canary {
    let (steps, hold) = ([50_000, 250_000, 500_000].map(Share).to_vec(), Duration::from_secs(20));
    Canary {
        version: "2".to_owned(),
        steps,
        hold,
        tolerance: Share(20_000),
        deadline: None,
        capacity: None,
        forbids_fallback: false,
        rollout: 1,
    }
}

/// Returns how a rollout ends, and the index of its last step.
fn roll_out(seed: u64, version: Version, canary: &Canary) -> (Progress, usize) {
    let (mut traffic, mut trial, mut step) = (Traffic::new(seed), Trial::new(0), 0);
    for _ in 0..TICKS_MAX {
        trial.add(&traffic.tick(canary.steps[step], version));
        match trial.tick(canary, 0) {
            Decision::Next(Progress::Step(next), _) => step = next,
            Decision::Next(end, _) => return (end, step),
            _ => {}
        }
        trial.follow(step);
    }
    panic!("the rollout of seed {seed} is stuck in step {step}");
}

/// The rollouts of `cargo test` use a tolerance of 2 %, which ends them sooner, and is harder on the judge
/// when the canary is bad. The long form uses the default.
fn judge_rollouts(seeds: u64, canary: &Canary) {
    let ends = |version| (0..seeds).map(move |seed| roll_out(seed, version, canary));
    let aborted = ends(SAME).filter(|(end, _)| *end == Progress::Aborted).count();
    println!("{aborted} of {seeds} good canaries were aborted");
    assert!(aborted as u64 * 100 <= seeds);
    for bad in [Version { failures: 5.0, ..SAME }, Version { latency: 3.0, ..SAME }] {
        let late = ends(bad).zip(0..).filter(|((end, step), _)| *end != Progress::Aborted || *step == 2);
        assert_eq!(late.collect::<Vec<_>>(), [], "{} and {} times worse", bad.failures, bad.latency);
    }
}

#[test]
fn good_canaries_are_promoted_and_bad_ones_aborted_despite_bursts() {
    judge_rollouts(40, &canary());
}

#[test]
#[ignore = "long: tests/long canaries"]
fn a_thousand_rollouts_are_judged_correctly() {
    judge_rollouts(ROLLOUTS, &Canary { tolerance: Share(5000), ..canary() });
}

#[test]
fn a_step_passes_only_with_new_evidence_and_without_overdue_calls() {
    let counts = |calls, overdue| Counts { calls, overdue, ..Counts::default() };
    let report = |overdue| Report { stable: counts(1900, 0), canary: counts(100, overdue), has_local: false };
    let (canary, mut trial) = (canary(), Trial::new(0));
    // The canary has no instance yet.
    for _ in 0..30 {
        trial.add(&Report { canary: Counts::default(), ..report(0) });
        trial.tick(&canary, 0);
    }
    for _ in 0..19 {
        trial.add(&report(0));
        assert_eq!(trial.tick(&canary, 0), Decision::Hold);
    }
    assert_eq!(trial.tick(&canary, 0), Decision::Wait(TOO_FEW_CALLS));
    trial.add(&report(50));
    assert_eq!(trial.tick(&canary, 0), Decision::Wait(OVERDUE));
    trial.add(&report(0));
    assert!(matches!(trial.tick(&canary, 0), Decision::Next(Progress::Step(1), _)));
}

#[test]
fn a_canary_is_not_aborted_for_bursts_that_the_stable_instances_have_too() {
    let counts = |calls, failures| Counts { calls, failures, ..Counts::default() };
    let (canary, mut trial) = (Canary { hold: Duration::from_hours(1), ..canary() }, Trial::new(0));
    for (stable_failures, failures) in [(950, 0), (0, 50)].into_iter().cycle().take(100) {
        trial.add(&Report {
            stable: counts(1900, stable_failures),
            canary: counts(100, failures),
            has_local: false,
        });
        assert_eq!(trial.tick(&canary, 0), Decision::Hold);
    }
}
