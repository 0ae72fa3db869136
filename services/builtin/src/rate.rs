//! Measures the rate of a counter.

use std::time::Duration;

/// How often rates are computed.
pub(crate) const RATE_PERIOD: Duration = Duration::from_secs(1);

/// A counter, and its increase in the last period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate {
    pub(crate) total: u64,
    previous_total: u64,
    pub(crate) per_second: u64,
}

impl Rate {
    /// Ends a period.
    pub(crate) const fn tick(&mut self) {
        self.per_second = self.total - self.previous_total;
        self.previous_total = self.total;
    }
}
