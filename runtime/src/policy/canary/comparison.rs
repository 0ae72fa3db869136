//! Compares how often the canary and the stable version have a bad result. Pure.
//!
//! Both tests are stratified by interval. A burst of failures that hits both versions is therefore evidence
//! neither for nor against the canary.
//!
//! **Worse.** If the versions are equal, each bad result of an interval falls on the canary with the canary's
//! share of the calls. The likelihood ratio against "`k` times as often" then has an expectation of at most 1,
//! and so has the product over all intervals. By Ville's inequality, that product may be checked after every
//! interval. (Ramdas et al., "Game-Theoretic Statistics and Safe Anytime-Valid Inference", 2023.)
//!
//! **Not worse.** A non-inferiority test on the Mantel-Haenszel ratio of good results. A shared fault reduces
//! both versions' good results by the same factor, which leaves that ratio unchanged.

/// The alternatives: how many times as often the canary has a bad result.
const FACTORS: [f64; 4] = [1.5, 3.0, 10.0, 50.0];
/// The mean likelihood ratio at which a canary is worse.
const EVIDENCE_TO_ABORT: f64 = 100_000.0;
/// Maximum factor by which one interval raises the evidence against a canary, so that an abort takes at least
/// three.
const INTERVAL_EVIDENCE_MAX: f64 = 100.0;
/// Added to the evidence in each interval, so that a long healthy period cannot hide a later fault. After `n`
/// intervals, the probability of a false alarm is at most `(1 + n * EVIDENCE_REFILL) / EVIDENCE_TO_ABORT`.
const EVIDENCE_REFILL: f64 = 0.01;
/// The number of standard deviations by which a canary must be within its tolerance.
const DEVIATIONS_TO_PASS: f64 = 3.0;

/// The results of one version in one interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Results {
    pub(super) all: u64,
    pub(super) bad: u64,
}

#[derive(Debug)]
pub(super) struct Comparison {
    /// One likelihood ratio for each of the [`FACTORS`].
    evidence: [f64; FACTORS.len()],
    /// The canary's bad results beyond those expected of equal versions, and the variance of that number.
    excess: f64,
    variance: f64,
    /// The good results expected of the canary, on the scale of `excess`.
    expected_good: f64,
    /// What the variance would gain for each unit of tolerance that the canary uses.
    variance_per_tolerance: f64,
}

impl Comparison {
    pub(super) const fn new() -> Self {
        Self {
            evidence: [1.0; _],
            excess: 0.0,
            variance: 0.0,
            expected_good: 0.0,
            variance_per_tolerance: 0.0,
        }
    }

    pub(super) fn add(&mut self, stable: Results, canary: Results) {
        if stable.all == 0 || canary.all == 0 {
            return;
        }
        let [stable_all, stable_bad, canary_all, canary_bad] =
            [stable.all, stable.bad, canary.all, canary.bad].map(|count| count as f64);
        let (all, bad) = (stable_all + canary_all, stable_bad + canary_bad);
        let share = canary_all / all;
        for (evidence, factor) in self.evidence.iter_mut().zip(FACTORS) {
            let ratio = (canary_bad * factor.ln() - bad * ((factor - 1.0) * share).ln_1p()).exp();
            // The mean with 1 limits what a burst can take away to one half.
            *evidence = (*evidence + EVIDENCE_REFILL) * ratio.midpoint(1.0).min(INTERVAL_EVIDENCE_MAX);
        }
        let expected_good = (stable_all - stable_bad) * share;
        self.excess += canary_bad - bad * share;
        self.variance += share * (1.0 - share) * bad * (all - bad) / (all - 1.0);
        self.expected_good += expected_good;
        self.variance_per_tolerance += expected_good * (1.0 - share);
    }

    /// The total has to agree, because bursts on single instances raise the evidence more than they lower it.
    pub(super) fn is_worse(&self) -> bool {
        self.evidence.iter().sum::<f64>() / FACTORS.len() as f64 >= EVIDENCE_TO_ABORT
            && self.excess > self.variance.sqrt()
    }

    /// Whether the canary is shown to lose less than this fraction of the stable version's good results.
    pub(super) fn is_within(&self, tolerance: f64) -> bool {
        let deviation = (self.variance + tolerance * self.variance_per_tolerance).sqrt();
        self.excess + DEVIATIONS_TO_PASS * deviation < tolerance * self.expected_good
    }

    /// Whether no interval had results of both versions.
    pub(super) fn is_empty(&self) -> bool {
        self.expected_good == 0.0 && self.variance == 0.0
    }
}
