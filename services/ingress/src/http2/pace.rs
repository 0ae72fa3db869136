//! Tells a batch of slow calls from long polls, by the answers on their connection.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

/// The latencies of a batch's calls, up to the default timeout. Quicker calls would never be taken for long polls.
pub(crate) const BATCH_LATENCIES: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(10);
/// This many such answers within [`ANSWERS_WITHIN`] show a batch. At a lower rate, 256 calls miss the default timeout.
const ANSWERS_MIN: usize = 12;
/// See [`ANSWERS_MIN`].
const ANSWERS_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Pace {
    counted_since: Option<Instant>,
    answers: usize,
    batch_seen_at: Option<Instant>,
}

impl Pace {
    /// Records an answer whose latency is in [`BATCH_LATENCIES`].
    pub(crate) fn note_answer(&mut self) {
        let now = Instant::now();
        if self.counted_since.is_none_or(|since| now - since > ANSWERS_WITHIN) {
            self.counted_since = Some(now);
            self.answers = 0;
        }
        self.answers += 1;
        if self.answers >= ANSWERS_MIN {
            self.batch_seen_at = Some(now);
        }
    }

    pub(crate) fn has_batch(&self) -> bool {
        self.batch_seen_at.is_some_and(|time| time.elapsed() < BATCH_LATENCIES.end)
    }
}
