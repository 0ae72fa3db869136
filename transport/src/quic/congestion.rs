//! The congestion controllers that a QUIC endpoint can use.

mod bbr;

use std::sync::Arc;

use quinn::congestion::{ControllerFactory, CubicConfig, NewRenoConfig};

/// A congestion control algorithm. Each node chooses the algorithm for the data that it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CongestionControl {
    /// CUBIC. It treats every loss as congestion, so random loss on a long path slows it badly.
    Cubic,
    /// BBR. It tracks the delivery rate, and tolerates random loss. On a congested link it takes more than
    /// its fair share from CUBIC and NewReno flows.
    Bbr,
    /// NewReno, as in RFC 9002. It halves its window on loss.
    NewReno,
}

impl CongestionControl {
    pub(super) fn factory(self) -> Arc<dyn ControllerFactory + Send + Sync> {
        match self {
            Self::Cubic => Arc::new(CubicConfig::default()),
            Self::Bbr => Arc::new(bbr::Factory),
            Self::NewReno => Arc::new(NewRenoConfig::default()),
        }
    }
}
