//! Generates numbered messages, for a fixed duration or up to a count.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::time::Instant;

/// Number of small messages that a flow generates between reads of the clock.
const MESSAGES_PER_CLOCK_READ: u64 = 64;
/// For messages of at least this size, a flow reads the clock every time.
const LARGE_BYTES: usize = 16 << 10;

/// A source of messages that carry their sequence number.
#[derive(Debug)]
pub struct Flow {
    end: End,
    /// The sequence number of the next message.
    next: u64,
    message: Vec<u8>,
    messages_per_clock_read: u64,
    /// The number of messages generated so far, shared with the creator of the flow.
    generated: Arc<AtomicU64>,
}

/// The condition that ends a flow.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    At(Instant),
    After(u64),
}

/// A driver's request that a server stream items of a given size for a given duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemsRequest {
    /// The size of an item.
    pub item_bytes: u32,
    /// How long to send, in milliseconds.
    pub length_ms: u32,
}

/// Returns the sequence number that [`Flow`] wrote into a message.
#[inline]
pub(crate) fn sequence(payload: &[u8]) -> Option<u64> {
    payload.first_chunk().copied().map(u64::from_le_bytes)
}

// === impl Flow ===

impl Flow {
    /// Creates a flow of messages of this size, and a counter of the messages that it has generated.
    pub(crate) fn new(payload_bytes: usize, end: End) -> Result<(Self, Arc<AtomicU64>)> {
        ensure!(payload_bytes >= size_of::<u64>(), "a message is too small to hold its sequence number");
        let generated = Arc::<AtomicU64>::default();
        let messages_per_clock_read = if payload_bytes < LARGE_BYTES { MESSAGES_PER_CLOCK_READ } else { 1 };
        let message = vec![0x5a; payload_bytes];
        Ok((Self { end, next: 0, message, messages_per_clock_read, generated: generated.clone() }, generated))
    }

    /// The next message, or `None` at the end of the flow.
    #[inline]
    #[expect(clippy::should_implement_trait, reason = "an item borrows from the flow")]
    pub fn next(&mut self) -> Option<&[u8]> {
        let is_finished = match self.end {
            End::At(end) => self.next.is_multiple_of(self.messages_per_clock_read) && Instant::now() >= end,
            End::After(count) => self.next == count,
        };
        if is_finished {
            return None;
        }
        *self.message.first_chunk_mut()? = self.next.to_le_bytes();
        self.next += 1;
        self.generated.store(self.next, Relaxed);
        Some(&self.message)
    }

    /// The messages as an iterator of values, for systems that need one.
    pub fn into_messages(mut self) -> impl Iterator<Item = Bytes> + Send + 'static {
        std::iter::from_fn(move || self.next().map(Bytes::copy_from_slice))
    }
}

// === impl ItemsRequest ===

impl ItemsRequest {
    pub(crate) fn new(item_bytes: usize, length: Duration) -> Result<Self> {
        Ok(Self { item_bytes: item_bytes.try_into()?, length_ms: length.as_millis().try_into()? })
    }

    /// Returns the flow of requested items. Its duration starts now.
    ///
    /// # Errors
    /// Fails if the items are too small to hold a sequence number.
    pub fn flow(self) -> Result<Flow> {
        let end = Instant::now() + Duration::from_millis(self.length_ms.into());
        Ok(Flow::new(self.item_bytes as usize, End::At(end))?.0)
    }

    /// Encodes the request, for systems that carry only bytes.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(8);
        bytes.put_u32(self.item_bytes);
        bytes.put_u32(self.length_ms);
        bytes.freeze()
    }

    /// The reverse of [`encode`](Self::encode).
    ///
    /// # Errors
    /// Fails if the bytes are not an encoded request.
    pub fn decode(mut bytes: &[u8]) -> Result<Self> {
        let fields = || -> Result<_, bytes::TryGetError> { Ok((bytes.try_get_u32()?, bytes.try_get_u32()?)) };
        let (item_bytes, length_ms) = { fields }().context("the request for items is truncated")?;
        Ok(Self { item_bytes, length_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_numbers_its_messages_and_ends_in_time() {
        let end = End::At(Instant::now() + Duration::from_millis(5));
        let (mut flow, generated) = Flow::new(64, end).unwrap();
        assert_eq!(flow.next().map(sequence), Some(Some(0)));
        let messages: Vec<_> = flow.into_messages().collect();
        assert!(messages.iter().zip(1..).all(|(message, number)| sequence(message) == Some(number)));
        assert_eq!(generated.load(Relaxed), messages.len() as u64 + 1);
    }

    #[test]
    fn a_flow_ends_after_its_count() {
        let (flow, generated) = Flow::new(8, End::After(130)).unwrap();
        assert_eq!(flow.into_messages().count(), 130);
        assert_eq!(generated.load(Relaxed), 130);
    }

    #[test]
    fn a_request_for_items_survives_an_encoding_round_trip() {
        let items_request = ItemsRequest::new(100, Duration::from_secs(3)).unwrap();
        assert_eq!(ItemsRequest::decode(&items_request.encode()).unwrap(), items_request);
        assert!(ItemsRequest::decode(&items_request.encode()[..7]).is_err());
    }
}
