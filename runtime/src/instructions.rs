//! Access to private code on the hot path, for the benchmarks that count instructions
//! (`tests/instructions`).

use std::marker::PhantomData;

use bytes::{Bytes, BytesMut};

use crate::{
    client::ServiceClient,
    service::{Contract, Inbox},
    wire::frame::{self, Chunk, RawFrame, kind},
};

/// Encodes `count` frames with the same payload.
#[must_use]
pub fn encode_frames(count: usize, payload: &[u8]) -> Bytes {
    let mut buffer = BytesMut::new();
    for _ in 0..count {
        frame::put(&mut buffer, kind::CALL, |buffer| buffer.extend_from_slice(payload));
    }
    buffer.freeze()
}

/// Reads all frames and returns the size of their payloads.
#[must_use]
pub fn decode_frames(bytes: Bytes) -> usize {
    let mut chunk = Chunk::of(bytes);
    let mut length = 0;
    while let Some(RawFrame { payload, .. }) = chunk.next() {
        length += payload.len();
    }
    length
}

/// The queue of a service.
#[derive(Debug)]
pub struct Queue<C: Contract>(Inbox, PhantomData<C>);

impl<C: Contract> Queue<C> {
    /// Creates a queue with `capacity` slots.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self(Inbox::new(C::NAME.into(), capacity, std::sync::Arc::default()), PhantomData)
    }

    /// Repeatedly acquires and releases a slot. Returns the number of successes.
    #[must_use]
    pub fn admit(&self, count: usize) -> usize {
        let admitted = (0..count).filter(|_| {
            let admitted = self.0.admit_now(1);
            if admitted {
                self.0.release(1);
            }
            admitted
        });
        admitted.count()
    }
}

/// Repeatedly picks an endpoint. Returns how often a remote endpoint was picked.
#[must_use]
pub fn pick<T: ServiceClient>(client: &T, count: usize) -> usize {
    let client = client.as_client();
    (0..count).filter(|_| client.route().table(client.node()).pick_remote().is_some()).count()
}
