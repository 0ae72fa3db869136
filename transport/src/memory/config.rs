//! The settings of a memory network and of the links in it.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};

use crate::ConfigError;

/// The settings of a [`MemoryNetwork`](super::MemoryNetwork). They apply to all of its endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryConfig {
    /// How many bytes of one channel and direction may be in flight or unread. Default 256 KiB.
    pub window: u32,
    /// How many channels one side may have open at once. Default 4096.
    pub channels_max: u32,
    /// A session ends if its peer cannot be heard for this long. Default 1 s. No keep-alive
    /// messages are needed, so idle sessions cost nothing, not even a timer.
    pub idle_timeout: Duration,
    /// A handshake that takes longer fails, on either side. Default 5 s.
    pub handshake_timeout: Duration,
    /// How many incoming peers may wait to be accepted. Default 1024. Further peers get no answer.
    pub incoming_max: usize,
}

/// The quality of the link from one name to another, in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// How long a frame travels. Default zero: at once.
    pub delay: Duration,
    /// The largest additional delay. The actual value is evenly distributed. Frames of one session
    /// stay in order.
    pub jitter: Duration,
    /// The share of frames that are lost, from 0 to 0.9 (larger values count as 0.9). A lost frame
    /// is sent again, so it arrives late: by three delays and 10 ms for each loss.
    pub loss: f64,
}

/// The least additional time that a lost frame takes.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(10);
/// Maximum loss rate of a simulated link. Higher rates are rejected.
const LOSS_MAX: f64 = 0.9;

// === impl MemoryConfig ===

impl MemoryConfig {
    /// Checks that the settings are valid.
    ///
    /// # Errors
    /// The first rule that is broken.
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
    /// A link with a delay, and without jitter or loss.
    #[must_use]
    pub fn with_delay(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// Draws how long the next frame travels.
    pub(super) fn sample(&self, rng: &mut StdRng) -> Duration {
        let mut travel = self.delay;
        if !self.jitter.is_zero() {
            travel += self.jitter.mul_f64(rng.random());
        }
        if self.loss > 0.0 {
            while rng.random::<f64>() < self.loss.min(LOSS_MAX) {
                travel += 3 * self.delay + RETRANSMISSION_MIN;
            }
        }
        travel
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_link_delays_by_its_delay_its_jitter_and_its_losses() {
        let mut rng = StdRng::seed_from_u64(1);
        let ms = Duration::from_millis;
        assert_eq!(Link::default().sample(&mut rng), Duration::ZERO);
        assert_eq!(Link::with_delay(ms(5)).sample(&mut rng), ms(5));
        let shaky = Link { delay: ms(5), jitter: ms(2), loss: 0.0 };
        assert!((0..100).map(|_| shaky.sample(&mut rng)).all(|travel| (ms(5)..=ms(7)).contains(&travel)));
        let lossy = Link { delay: ms(5), jitter: ms(0), loss: 0.5 };
        let late = (0..1000).filter(|_| lossy.sample(&mut rng) >= ms(30)).count();
        assert!((400..600).contains(&late), "{late}");
        assert!(Link { loss: 7.0, ..lossy }.sample(&mut rng) < Duration::from_secs(60));
    }

    #[test]
    fn a_setting_that_makes_no_sense_is_named() {
        MemoryConfig::default().validate().unwrap();
        let config = MemoryConfig { window: 0, ..MemoryConfig::default() };
        assert_eq!(config.validate().unwrap_err().field, "window");
    }
}
