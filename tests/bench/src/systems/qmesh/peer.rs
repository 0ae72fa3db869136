//! The service that the benchmark calls.

use std::{fmt, sync::Arc};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{NodeBuilder, Receiver};
use qmesh_bench_harness::{
    host::Host,
    load::{Counter, ItemsRequest},
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

/// The name of the service in the mesh.
pub(super) const NAME: &str = "bench.Peer";

/// A one-way message. It has a fixed size, so that it needs no allocation, like the messages of the
/// other systems.
pub(super) type Message = ByteArray<64>;

/// The contract of the service.
#[qmesh::service(name = "bench.Peer")]
pub(crate) trait Peer {
    /// Returns the payload.
    #[idempotent]
    async fn echo(&self, payload: Bytes) -> Bytes;
    /// Counts the message.
    #[oneway]
    async fn tell(&mut self, message: ByteArray<64>);
    /// Streams items of `item_bytes` bytes for `length_ms` milliseconds.
    async fn items(&self, item_bytes: u32, length_ms: u32) -> Result<Receiver<Bytes>, BadOrder>;
}

/// The error for an invalid request for items.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BadOrder(String);

struct Service {
    counter: Counter,
}

/// Adds the service to a node.
pub(super) fn serve(builder: NodeBuilder, host: &Host) -> NodeBuilder {
    builder.serve(PeerServer::new(once(host.counter(), |counter| Service { counter })).on_shard())
}

/// Returns the first 64 bytes, which form a [`Message`].
#[inline]
pub(super) fn message(bytes: &[u8]) -> Result<&[u8; 64]> {
    bytes.first_chunk().context("the message is shorter than 64 bytes")
}

/// Returns a single-use factory. The service must not restart after a panic, since that would invalidate the
/// measurement.
pub(super) fn once<S>(counter: Counter, make: fn(Counter) -> S) -> impl Fn() -> S + Send + Sync + 'static
where
    S: 'static,
{
    let counter = Arc::new(Mutex::new(Some(counter)));
    move || make(counter.lock().take().expect("the service does not restart"))
}

// === impl BadOrder ===

impl std::error::Error for BadOrder {}

impl fmt::Display for BadOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// === impl Service ===

impl Peer for Service {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }

    async fn tell(&mut self, message: Message) {
        self.counter.handle(&*message).await;
    }

    async fn items(&self, item_bytes: u32, length_ms: u32) -> Result<Receiver<Bytes>, BadOrder> {
        let flow =
            ItemsRequest { item_bytes, length_ms }.flow().map_err(|error| BadOrder(error.to_string()))?;
        Ok(Receiver::of(flow.into_messages()))
    }
}
