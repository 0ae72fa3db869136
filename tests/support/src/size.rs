//! Runs a slow test in two sizes: a short case in `cargo test`, and in full among the slow tests.
//!
//! The test takes its counts from [`of`] and its cases from [`cases`], and [`also_in_full`] lists it.

use std::cell::Cell;

pub use crate::also_in_full;

/// For each of these tests of the current module, defines a slow test that runs it at its full size.
#[macro_export]
macro_rules! also_in_full {
    ($($test:ident),+ $(,)?) => {
        mod slow_in_full {
            $(
                #[test]
                #[ignore = "slow"]
                fn $test() {
                    $crate::size::run_in_full(super::$test);
                }
            )+
        }
    };
}

thread_local! {
    static IS_FULL: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test at its full size. The size applies only to the calling thread.
pub fn run_in_full(test: impl FnOnce()) {
    IS_FULL.set(true);
    test();
    IS_FULL.set(false);
}

/// Returns the value for the size at which the test runs.
pub fn of<T>(short: T, full: T) -> T {
    if IS_FULL.get() { full } else { short }
}

/// Returns all cases at the full size, and otherwise the first.
pub fn cases<I: IntoIterator>(all: I) -> impl Iterator<Item = I::Item> {
    all.into_iter().take(of(1, usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_full_size_has_every_case() {
        assert_eq!(Vec::from_iter(cases(1..4)), [1]);
        run_in_full(|| assert_eq!(Vec::from_iter(cases(1..4)), [1, 2, 3]));
    }
}
