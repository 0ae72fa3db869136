//! The times before a certificate's expiry at which the node's log and `qmesh doctor` report it.

use std::time::Duration;

/// The unit of the thresholds below.
const DAY: Duration = Duration::from_hours(24);

/// The thresholds for a node's certificate.
pub(crate) const CERTIFICATE: Thresholds = Thresholds::of_days(14, 3, 90);
/// The thresholds for a root CA. They are earlier, because replacing a CA requires a new certificate for
/// every node.
pub(crate) const AUTHORITY: Thresholds = Thresholds::of_days(30, 7, 180);
/// The thresholds for an intermediate CA. In its last 90 days, newly issued certificates get shorter
/// lifetimes, because they cannot outlive the CA.
pub(crate) const ISSUER: Thresholds = Thresholds::of_days(90, 14, 365);
/// The thresholds for certificates that no node can renew. They should have been renewed by then.
pub(crate) const UNRENEWED: Thresholds = Thresholds::of_days(30, 0, 90);

/// The remaining times below which an expiry is a warning or an error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    pub(crate) warning: Duration,
    pub(crate) error: Duration,
    /// The shortest lifetime for which the thresholds apply in full.
    lifetime: Duration,
}

impl Thresholds {
    const fn of_days(warning: u32, error: u32, lifetime: u32) -> Self {
        Self {
            warning: DAY.saturating_mul(warning),
            error: DAY.saturating_mul(error),
            lifetime: DAY.saturating_mul(lifetime),
        }
    }

    /// Returns the thresholds for a certificate with this lifetime. A short-lived certificate
    /// is reported when the same fraction of its lifetime is left.
    pub(crate) fn scaled_to(self, lifetime: Duration) -> Self {
        if lifetime >= self.lifetime {
            return self;
        }
        let factor = lifetime.div_duration_f64(self.lifetime);
        Self { warning: self.warning.mul_f64(factor), error: self.error.mul_f64(factor), lifetime }
    }
}
