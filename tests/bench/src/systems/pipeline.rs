//! Pipelined frames on long-lived byte streams, over any transport.
//!
//! The callers append frames to an [`outbox`], and one task writes all queued frames in a batch. The server
//! either handles requests in the reading task and batches the responses to each read, or spawns a task per
//! request. There are no contracts, deadlines, outcomes or supervision, so this is a baseline: a good runtime
//! that adds those features should come close to its speed.

mod client;
mod frames;
mod outbox;
mod server;

use std::future::Future;

use anyhow::Result;
use bytes::Bytes;
use tokio::io::AsyncRead;

pub(super) use self::{
    client::Pipelines,
    server::{Handling, serve},
};

/// Opens byte streams: either on a multiplexed connection, or as a new connection for each stream.
pub(super) trait Wire: Clone + Send + Sync + 'static {
    /// The receiving end.
    type Reader: AsyncRead + Unpin + Send + 'static;
    /// The sending end.
    type Writer: Writer;

    /// Opens a stream.
    fn open(&self) -> impl Future<Output = Result<(Self::Reader, Self::Writer)>> + Send;
}

/// The sending end of a byte stream.
pub(super) trait Writer: Send + 'static {
    /// Writes all bytes.
    fn write(&mut self, batch: Bytes) -> impl Future<Output = Result<()>> + Send;

    /// Closes the stream gracefully.
    fn finish(&mut self) -> impl Future<Output = Result<()>> + Send;
}
