//! Counts the messages of a flow (the numbered messages of one sender), and checks their order.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::load::sequence;

/// Number of messages between the pauses of a slow receiver.
const MESSAGES_PER_PAUSE: u64 = 200;
/// Length of a slow receiver's pause, which is rounded up to the next timer tick.
const PAUSE: Duration = Duration::from_millis(1);

/// Counts the messages of one flow.
#[derive(Debug)]
pub struct Counter {
    shared_counts: Arc<SharedCounts>,
    tally: Tally,
    /// The sequence number that the next message should have.
    expected: u64,
    /// Whether `handle` pauses periodically, to simulate a slow receiver.
    slow: bool,
}

/// The counts of received messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of messages.
    pub received: u64,
    /// The number of messages that arrived out of sequence, because of loss, duplication or reordering.
    pub order_breaks: u64,
}

/// Counts that another thread can read.
#[derive(Debug, Default)]
pub(crate) struct SharedCounts {
    received: AtomicU64,
    order_breaks: AtomicU64,
}

// === impl Counter ===

impl Counter {
    pub(crate) const fn new(shared_counts: Arc<SharedCounts>, slow: bool) -> Self {
        Self { shared_counts, tally: Tally { received: 0, order_breaks: 0 }, expected: 0, slow }
    }

    /// Counts one message. Its payload starts with its sequence number.
    #[inline]
    pub fn count(&mut self, payload: &[u8]) {
        let sequence = sequence(payload);
        if sequence != Some(self.expected) {
            self.tally.order_breaks += 1;
            self.shared_counts.order_breaks.store(self.tally.order_breaks, Relaxed);
        }
        self.expected = sequence.map_or(self.expected, |sequence| sequence + 1);
        self.tally.received += 1;
        // There is only one writer, so a plain store is enough, and cheaper than an atomic addition.
        self.shared_counts.received.store(self.tally.received, Relaxed);
    }

    /// Counts one message in a handler. A slow receiver periodically pauses here.
    #[inline]
    pub async fn handle(&mut self, payload: &[u8]) {
        self.count(payload);
        if self.slow && self.tally.received.is_multiple_of(MESSAGES_PER_PAUSE) {
            sleep(PAUSE).await;
        }
    }

    /// The number of messages sent, according to the last sequence number.
    pub(crate) const fn sent(&self) -> u64 {
        self.expected
    }

    pub(crate) const fn tally(&self) -> Tally {
        self.tally
    }
}

// === impl Tally ===

impl std::iter::Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), |a, b| Self {
            received: a.received + b.received,
            order_breaks: a.order_breaks + b.order_breaks,
        })
    }
}

// === impl SharedCounts ===

impl SharedCounts {
    pub(crate) fn tally(&self) -> Tally {
        Tally { received: self.received.load(Relaxed), order_breaks: self.order_breaks.load(Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    fn tally_of(sequences: &[u64]) -> Tally {
        let shared_counts = Arc::new(SharedCounts::default());
        let mut counter = Counter::new(shared_counts.clone(), false);
        for sequence in sequences {
            counter.count(&sequence.to_le_bytes());
        }
        assert_eq!(counter.tally(), shared_counts.tally());
        shared_counts.tally()
    }

    #[test]
    fn messages_in_sequence_count_no_order_breaks() {
        assert_eq!(tally_of(&[0, 1, 2]), Tally { received: 3, order_breaks: 0 });
    }

    #[test]
    fn a_gap_is_one_break_and_a_swap_is_three() {
        assert_eq!(tally_of(&[0, 3, 4]), Tally { received: 3, order_breaks: 1 });
        assert_eq!(tally_of(&[0, 2, 1, 3]), Tally { received: 4, order_breaks: 3 });
    }

    #[test]
    fn a_message_without_a_number_is_a_break() {
        let mut counter = Counter::new(Arc::default(), false);
        counter.count(b"short");
        assert_eq!(counter.tally(), Tally { received: 1, order_breaks: 1 });
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_counter_pauses_periodically() {
        let begin = Instant::now();
        let mut counter = Counter::new(Arc::default(), true);
        for number in 0..10 * MESSAGES_PER_PAUSE {
            counter.handle(&number.to_le_bytes()).await;
        }
        assert!(begin.elapsed() >= 10 * PAUSE);
    }
}
