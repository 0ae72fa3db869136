//! The client side.

use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_bench_harness::{
    load::{Counter, Flow, ItemsRequest},
    system::Client,
};
use slab::Slab;
use tokio::{io::AsyncRead, sync::oneshot, task::JoinSet};

use super::{
    Wire, Writer,
    frames::{self, Frames, ONE_WAY, ORDER},
    outbox::Outbox,
};

/// Number of streams to open in the idle channels scenario.
const IDLE_STREAMS: usize = 16;

/// A stream to each server. Many calls share a stream.
#[derive(Clone)]
pub(in crate::systems) struct Pipelines<W> {
    servers: Vec<(W, Pipeline)>,
    /// The server of the next call.
    next: usize,
    /// Additional streams, which stay open for the lifetime of the client.
    extra_streams: Arc<Mutex<Vec<Pipeline>>>,
}

/// One stream for many calls.
#[derive(Clone)]
struct Pipeline {
    /// The frames that are queued for writing.
    outbox: Arc<Outbox>,
    pending_calls: Arc<PendingCalls>,
    _tasks: Arc<JoinSet<Result<()>>>,
}

/// The calls in flight, by id.
type PendingCalls = Mutex<Slab<oneshot::Sender<Bytes>>>;

// === impl Pipelines ===

impl<W: Wire> Pipelines<W> {
    /// Opens a stream to each server.
    pub(in crate::systems) async fn open(wires: Vec<W>) -> Result<Self> {
        let mut servers = Vec::new();
        for wire in wires {
            let pipeline = Pipeline::open(&wire).await?;
            servers.push((wire, pipeline));
        }
        Ok(Self { servers, next: 0, extra_streams: Arc::default() })
    }

    fn first(&self) -> Result<&(W, Pipeline)> {
        self.servers.first().context("there is no server")
    }

    /// Opens one more stream to the first server.
    async fn open_extra(&self) -> Result<Pipeline> {
        let pipeline = Pipeline::open(&self.first()?.0).await?;
        self.extra_streams.lock().push(pipeline.clone());
        Ok(pipeline)
    }
}

impl<W: Wire> Client for Pipelines<W> {
    async fn call(&mut self, payload: Bytes) -> Result<Bytes> {
        let (_, pipeline) = &self.servers[self.next];
        self.next = (self.next + 1) % self.servers.len();
        pipeline.call(&payload).await
    }

    /// The first service uses the existing stream. Each other service gets its own stream.
    async fn send_all(&mut self, service: usize, mut flow: Flow) -> Result<()> {
        let pipeline = if service == 0 { self.first()?.1.clone() } else { self.open_extra().await? };
        while let Some(message) = flow.next() {
            pipeline.outbox.push_and_wait(ONE_WAY, message).await;
        }
        Ok(())
    }

    async fn receive_all(&mut self, items_request: ItemsRequest, counter: &mut Counter) -> Result<()> {
        let (reader, mut writer) = self.first()?.0.open().await?;
        let mut request = bytes::BytesMut::new();
        // `ORDER` is the frame id of a request for items.
        frames::put(&mut request, ORDER, &items_request.encode());
        writer.write(request.freeze()).await?;
        let mut frames = Frames::new(reader);
        while frames.fill().await? {
            while let Some((_, item)) = frames.next() {
                counter.count(&item);
            }
        }
        Ok(())
    }

    async fn open_channels(&mut self) -> Result<usize> {
        for _ in 0..IDLE_STREAMS {
            // Make one call, because the peer sees a stream only once data has been sent on it.
            self.open_extra().await?.call(b"hello").await?;
        }
        Ok(IDLE_STREAMS)
    }
}

// === impl Pipeline ===

impl Pipeline {
    async fn open<W: Wire>(wire: &W) -> Result<Self> {
        let (reader, writer) = wire.open().await?;
        let (outbox, pending_calls) = (Arc::<Outbox>::default(), Arc::<PendingCalls>::default());
        let mut tasks = JoinSet::new();
        tasks.spawn({
            let outbox = outbox.clone();
            async move { outbox.write_to(writer).await }
        });
        tasks.spawn(deliver(reader, pending_calls.clone()));
        Ok(Self { outbox, pending_calls, _tasks: Arc::new(tasks) })
    }

    async fn call(&self, payload: &[u8]) -> Result<Bytes> {
        let (response_sender, response) = oneshot::channel();
        let id = self.pending_calls.lock().insert(response_sender);
        self.outbox.push(u32::try_from(id)?, payload);
        response.await.context("the connection ended")
    }
}

/// Dispatches responses to their callers until the stream ends. Any remaining calls then fail.
async fn deliver(reader: impl AsyncRead + Unpin, pending_calls: Arc<PendingCalls>) -> Result<()> {
    let mut frames = Frames::new(reader);
    while frames.fill().await.unwrap_or(false) {
        while let Some((id, payload)) = frames.next() {
            if let Some(caller) = pending_calls.lock().try_remove(id as usize) {
                // Ignore a send error: the caller may have gone.
                let _gone = caller.send(payload);
            }
        }
    }
    pending_calls.lock().clear();
    Ok(())
}
