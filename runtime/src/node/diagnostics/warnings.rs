//! Problems that the services and libraries on a node report themselves.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::report::Warning;

type Check = Arc<dyn Fn() -> Vec<Warning> + Send + Sync>;

/// Maximum warnings in a node's report.
const WARNINGS_MAX: usize = 16;

/// The registered checks.
#[derive(Default)]
pub(crate) struct Warnings(Mutex<Vec<Check>>);

impl Warnings {
    pub(crate) fn register(&self, check: Check) {
        self.0.lock().push(check);
    }

    pub(crate) fn current(&self) -> Vec<Warning> {
        let checks = self.0.lock().clone();
        checks.iter().flat_map(|check| check()).take(WARNINGS_MAX).collect()
    }
}

impl_debug!(Warnings);
