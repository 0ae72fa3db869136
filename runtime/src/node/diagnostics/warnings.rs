//! Problems that the services and libraries on a node report themselves.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::{
    limit::Limiters,
    report::Warning,
    task::{UserValue, user_code},
};

type Check = Arc<dyn Fn() -> Vec<Warning> + Send + Sync>;

/// Maximum warnings in a node's report.
const WARNINGS_MAX: usize = 16;

/// The registered checks.
#[derive(Default)]
pub(crate) struct Warnings(Mutex<Vec<Check>>);

impl Warnings {
    pub(crate) fn register(&self, check: Check) {
        let check = UserValue::new(check);
        self.0.lock().push(Arc::new(move || user_code::call(&**check)));
    }

    /// The warnings of the checks, and the limits that were reached recently.
    pub(crate) fn current(&self, limiters: &Limiters) -> Vec<Warning> {
        let checks = self.0.lock().clone();
        let mut warnings: Vec<_> = checks.iter().flat_map(|check| check()).take(WARNINGS_MAX).collect();
        for limiter in limiters.all() {
            if let Some(what) = limiter.finding() {
                let limit = limiter.limit();
                warnings.push(Warning { about: limit.name().to_owned(), what, advice: limit.advice() });
            }
        }
        warnings
    }
}

impl_debug!(Warnings);
