//! The series of the methods of one route or service, by method index, so that a call needs no lookup by name.

use std::sync::{Arc, OnceLock};

use super::Series;

/// A method gets its series at its first call. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct MethodHistories(Arc<[OnceLock<Arc<Series>>]>);

impl MethodHistories {
    pub(crate) fn new(methods: usize) -> Self {
        Self((0..methods).map(|_| OnceLock::new()).collect())
    }

    #[inline]
    pub(crate) fn get(&self, method: usize) -> Option<&Arc<Series>> {
        self.0.get(method)?.get()
    }

    /// Counts a call if its method has a series. Returns `false` if it has none, or if the call is sampled.
    #[inline]
    pub(crate) fn skips(&self, method: usize) -> bool {
        self.get(method).is_some_and(|series| series.skips())
    }

    /// Returns the series of a method. `find` provides it the first time.
    pub(crate) fn get_or_find(&self, method: usize, find: &dyn Fn() -> Arc<Series>) -> Option<&Arc<Series>> {
        Some(self.0.get(method)?.get_or_init(find))
    }

    /// Like [`get_or_find`](Self::get_or_find), after [`skips`](Self::skips) has returned `false`. Counts the call
    /// if `skips` could not.
    pub(crate) fn for_sample(&self, method: usize, find: &dyn Fn() -> Arc<Series>) -> Option<&Arc<Series>> {
        self.get_or_find(method, &|| {
            let series = find();
            series.add_calls(1);
            series
        })
    }
}
