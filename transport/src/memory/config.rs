//! The settings of a memory network and of the links in it.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};

use crate::ConfigError;

/// The settings of a [`MemoryNetwork`](super::MemoryNetwork). They apply to all of its endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryConfig {
    /// Maximum number of in-flight or unread bytes per channel and direction. Default 256 KiB.
    pub window: u32,
    /// Maximum number of channels that one side may have open at once. Default 4096.
    pub channels_max: u32,
    /// A session closes if its peer is unreachable for this long. Default 1 s. No keep-alive messages are
    /// needed, so idle sessions use no resources, not even a timer.
    pub idle_timeout: Duration,
    /// The time limit for a handshake, on either side. Default 5 s.
    pub handshake_timeout: Duration,
    /// Maximum number of incoming peers waiting to be accepted. Default 1024. Further peers get no response.
    pub incoming_max: usize,
}

/// The quality of the link from one name to another, in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// The one-way latency of a frame. Default zero.
    pub delay: Duration,
    /// Maximum additional delay, drawn from a uniform distribution. Frames of one session stay in order.
    pub jitter: Duration,
    /// The fraction of frames that are lost, from 0 to 0.9 (larger values count as 0.9). A lost frame is
    /// retransmitted: each loss adds three times the delay plus 10 ms.
    pub loss: f64,
}

/// Minimum additional delay of a lost frame.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(10);
/// Maximum loss rate of a simulated link. Higher rates are clamped to it.
const LOSS_MAX: f64 = 0.9;

// === impl MemoryConfig ===

impl MemoryConfig {
    /// Checks that the settings are valid.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        ConfigError::check(self.window > 0, "window", "must be at least 1")?;
        ConfigError::check(self.channels_max > 0, "channels_max", "must be at least 1")?;
        ConfigError::check(!self.idle_timeout.is_zero(), "idle_timeout", "must be more than zero")?;
        ConfigError::check(!self.handshake_timeout.is_zero(), "handshake_timeout", "must be more than zero")?;
        ConfigError::check(self.incoming_max > 0, "incoming_max", "must be at least 1")
    }
}

impl Default for MemoryConfig {
    fn default() -> Self {
        Self {
            window: 256 << 10,
            channels_max: 4096,
            idle_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(5),
            incoming_max: 1024,
        }
    }
}

// === impl Link ===

impl Link {
    /// Creates a link with a delay, and without jitter or loss.
    #[must_use]
    pub fn with_delay(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// Samples the latency of the next frame.
    pub(super) fn sample(&self, rng: &mut StdRng) -> Duration {
        let mut latency = self.delay;
        if !self.jitter.is_zero() {
            latency += self.jitter.mul_f64(rng.random());
        }
        if self.loss > 0.0 {
            while rng.random::<f64>() < self.loss.min(LOSS_MAX) {
                latency += 3 * self.delay + RETRANSMISSION_MIN;
            }
        }
        latency
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn latency_includes_delay_jitter_and_retransmissions() {
        let mut rng = StdRng::seed_from_u64(1);
        let ms = Duration::from_millis;
        assert_eq!(Link::default().sample(&mut rng), Duration::ZERO);
        assert_eq!(Link::with_delay(ms(5)).sample(&mut rng), ms(5));
        let jittery = Link { delay: ms(5), jitter: ms(2), loss: 0.0 };
        assert!((0..100).map(|_| jittery.sample(&mut rng)).all(|latency| (ms(5)..=ms(7)).contains(&latency)));
        let lossy = Link { delay: ms(5), jitter: ms(0), loss: 0.5 };
        let late = (0..1000).filter(|_| lossy.sample(&mut rng) >= ms(30)).count();
        assert!((400..600).contains(&late), "{late}");
        assert!(Link { loss: 7.0, ..lossy }.sample(&mut rng) < Duration::from_secs(60));
    }

    #[test]
    fn validation_names_the_invalid_setting() {
        MemoryConfig::default().validate().unwrap();
        let config = MemoryConfig { window: 0, ..MemoryConfig::default() };
        assert_eq!(config.validate().unwrap_err().field, "window");
    }
}
