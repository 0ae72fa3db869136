//! Mailbox limits.

use std::time::Duration;

use qmesh::Backoff;

/// The shortest deduplication window. It covers the time in which a client repeats a send. With a shorter
/// window, the node does not start.
pub(super) const DEDUPLICATION_MIN: Duration = Duration::from_secs(30);

/// The default of [`Limits::rows`] with enough memory.
const DEFAULT_ROWS_MAX: usize = 10_000_000;
/// The memory of twenty deduplication ids, which count as one message. A message itself takes less.
const ROW_MEMORY_BYTES: u64 = 920;

/// The limits for all mailboxes of one instance. Start from the default and change fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum messages per mailbox. Default 1,000,000.
    pub messages: u64,
    /// Maximum bytes per mailbox. Default 1 GiB.
    pub bytes: u64,
    /// Maximum messages per sender in a mailbox. Default 500,000.
    pub sender_messages: u64,
    /// Maximum bytes per sender in a mailbox. Default 512 MiB.
    pub sender_bytes: u64,
    /// Maximum dead letters per mailbox. Default 1,000,000.
    pub dead_messages: u64,
    /// Maximum bytes of dead letters per mailbox. Default 1 GiB.
    pub dead_bytes: u64,
    /// Maximum mailboxes per instance. Default 100,000.
    pub mailboxes: usize,
    /// Maximum messages per instance. Twenty deduplication ids of deleted messages count as one message. Default
    /// 10,000,000, or as many as fit into half of the process's memory: about 1,100,000 with 2 GiB.
    pub rows: usize,
    /// The deduplication window, within which a repeated send of the same id stores nothing. At least 30 s.
    /// Default 10 min.
    pub deduplication: Duration,
    /// Sends are rejected while the disk has fewer free bytes than this, so that acks still work. Default 64
    /// MiB.
    pub disk_reserve: u64,
    /// The number of failed attempts after which a message becomes a dead letter. Default 5.
    pub attempts: u32,
    /// The backoff after the first failed attempt. It doubles with each attempt. Default 1 s.
    pub first_pause: Duration,
    /// The maximum backoff. Default 5 min.
    pub longest_pause: Duration,
    /// The time to live for messages that do not set their own. Default 14 days.
    pub time_to_live: Duration,
}

impl Limits {
    /// The backoff after this attempt in milliseconds, jittered to between 75% and 100%.
    pub(super) fn backoff_ms(&self, attempt: u32, random: u64) -> u64 {
        millis(self.backoff().delay(attempt.saturating_sub(1), random))
    }

    pub(super) fn longest_backoff_ms(&self, attempt: u32) -> u64 {
        millis(self.backoff().without_jitter(attempt.saturating_sub(1)))
    }

    const fn backoff(&self) -> Backoff {
        Backoff::new(self.first_pause, self.longest_pause).jitter_percent(25)
    }
}

fn rows_for(memory_bytes: Option<u64>) -> usize {
    let fitting = memory_bytes.and_then(|bytes| usize::try_from(bytes / 2 / ROW_MEMORY_BYTES).ok());
    fitting.unwrap_or(usize::MAX).min(DEFAULT_ROWS_MAX)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

// === impl Limits ===

impl Default for Limits {
    fn default() -> Self {
        Self {
            messages: 1_000_000,
            bytes: 1 << 30,
            sender_messages: 500_000,
            sender_bytes: 512 << 20,
            dead_messages: 1_000_000,
            dead_bytes: 1 << 30,
            mailboxes: 100_000,
            rows: rows_for(qmesh_ingress::budget::memory_limit()),
            deduplication: Duration::from_secs(10 * 60),
            disk_reserve: 64 << 20,
            attempts: 5,
            first_pause: Duration::from_secs(1),
            longest_pause: Duration::from_secs(300),
            time_to_live: Duration::from_secs(14 * 24 * 60 * 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_number_of_rows_fits_the_memory() {
        assert_eq!([Some(2 << 30), Some(64 << 30), None].map(rows_for), [1_167_110, 10_000_000, 10_000_000]);
    }
}
