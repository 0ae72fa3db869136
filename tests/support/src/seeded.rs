//! Tests properties of parsers with random inputs that are the same in each run.

use proptest::{
    strategy::Strategy,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};

use crate::size;

/// The number of random values for each property.
const CASES: u32 = 1_000;

/// Tests a property with random values.
///
/// # Panics
/// Panics if the property does not hold for some value.
pub fn run<S: Strategy>(values: &S, property: impl Fn(S::Value)) {
    run_cases(CASES, values, property);
}

/// As [`run`], for a test that has [two sizes](size).
///
/// # Panics
/// As [`run`].
pub fn run_sized<S: Strategy>(values: &S, property: impl Fn(S::Value)) {
    run_cases(size::of(CASES / 20, CASES), values, property);
}

fn run_cases<S: Strategy>(cases: u32, values: &S, property: impl Fn(S::Value)) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let tried = TestRunner::new_with_rng(config, rng).run(values, |value| {
        property(value);
        Ok(())
    });
    tried.unwrap_or_else(|why| panic!("{why}"));
}
