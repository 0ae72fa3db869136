//! Tells a batch of slow calls from long polls, by the answers on their connection.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

/// The latencies of a batch's calls, up to the default timeout. Quicker calls would never be taken for long polls.
pub(crate) const BATCH_LATENCIES: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(10);
/// This many such answers within [`ANSWERS_WITHIN`] show a batch. At a lower rate, 256 calls miss the default timeout.
const ANSWERS_MIN: usize = 12;
/// See [`ANSWERS_MIN`].
const ANSWERS_WITHIN: Duration = Duration::from_millis(500);
/// This many answers in the order of their requests show a queue, which explains a wait of any length.
const IN_ORDER_MIN: usize = 3;
/// The longest time between such answers.
const IN_ORDER_GAP_MAX: Duration = Duration::from_secs(2);
/// An answer is still in order if it was overtaken by less than its latency divided by this number.
const DISORDER_DIVISOR: u32 = 8;
/// Maximum waiting requests to which a connection adds unanswered ones, until one has outlasted [`BATCH_LATENCIES`].
/// Before its first answer, a batch looks like long polls.
const UNPROVEN_WAITING_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Pace {
    counted_since: Option<Instant>,
    answers: usize,
    batch_seen_at: Option<Instant>,
    /// From the request of the latest answer until that answer.
    latest: Option<Range<Instant>>,
    in_order: usize,
    has_long_polls: bool,
}

impl Pace {
    /// Records an answer that is not quicker than [`BATCH_LATENCIES`].
    pub(crate) fn note_answer(&mut self, requested_at: Instant) {
        let now = Instant::now();
        let latency = now - requested_at;
        let is_timely = latency < BATCH_LATENCIES.end;
        let is_next =
            self.recent().is_some_and(|latest| requested_at + latency / DISORDER_DIVISOR >= latest.start);
        // Long polls expire in order too, but only a queue begins with timely answers.
        self.in_order = if is_next && self.in_order > 0 { self.in_order + 1 } else { usize::from(is_timely) };
        self.latest = Some(requested_at..now);
        if !is_timely {
            return;
        }
        if self.counted_since.is_none_or(|since| now - since > ANSWERS_WITHIN) {
            self.counted_since = Some(now);
            self.answers = 0;
        }
        self.answers += 1;
        if self.answers >= ANSWERS_MIN {
            self.batch_seen_at = Some(now);
        }
    }

    /// Whether an unanswered request may join the connection's `waiting` ones.
    pub(crate) fn is_long_poll(&mut self, waited: Duration, waiting: usize) -> bool {
        if self.explains_wait(waited) {
            return false;
        }
        self.has_long_polls |= waited >= BATCH_LATENCIES.end;
        self.has_long_polls || waiting < UNPROVEN_WAITING_MAX
    }

    /// Whether a request that has waited this long is likely part of a batch.
    fn explains_wait(&self, waited: Duration) -> bool {
        let has_batch = self.batch_seen_at.is_some_and(|time| time.elapsed() < BATCH_LATENCIES.end);
        let has_queue = self.in_order >= IN_ORDER_MIN && self.recent().is_some();
        has_queue || (has_batch && waited < BATCH_LATENCIES.end)
    }

    fn recent(&self) -> Option<&Range<Instant>> {
        self.latest.as_ref().filter(|latest| latest.end.elapsed() <= IN_ORDER_GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_queue_explains_a_long_wait_and_expiring_polls_do_not() {
        for (first_answer_ms, is_queue) in [(300, true), (30_000, false)] {
            let mut pace = Pace::default();
            let start = Instant::now();
            sleep(Duration::from_millis(first_answer_ms)).await;
            for _ in 0..256 {
                pace.note_answer(start);
                sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(pace.explains_wait(start.elapsed()), is_queue);
            sleep(IN_ORDER_GAP_MAX).await;
            assert!(!pace.explains_wait(start.elapsed()));
        }
    }

    #[test]
    fn one_long_poll_makes_room_for_any_number() {
        let mut pace = Pace::default();
        let young = Duration::from_secs(1);
        assert!(pace.is_long_poll(young, UNPROVEN_WAITING_MAX - 1));
        assert!(!pace.is_long_poll(young, UNPROVEN_WAITING_MAX));
        assert!(pace.is_long_poll(BATCH_LATENCIES.end, UNPROVEN_WAITING_MAX));
        assert!(pace.is_long_poll(young, 10 * UNPROVEN_WAITING_MAX));
    }
}
