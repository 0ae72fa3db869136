//! Forwards the channels that a control client opens. Each carries one streaming call, which this node makes
//! on the client's behalf.
//!
//! If the balancer picks the local endpoint, this node serves the call. Otherwise this node opens a second
//! channel, to the remote endpoint, and connects the two channels. Frames are forwarded unchanged, so
//! backpressure, end of stream, resets and connection loss all propagate to the other side.

use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};
use qmesh_transport::{Channel, ChannelWriter, ResetCode, WriteError};
use tokio::time::timeout;

use crate::{
    call::{
        Caller,
        stream::{EndHook, OnEnd},
    },
    client::{self, DedicatedChannel, StreamEnd, StreamEndpoint, outgoing::open::OpenChannel},
    control::query,
    node::{
        NodeInner,
        peers::{accept, hello::FIRST_FRAME_MAX},
    },
    service::ServedStream,
    wire::{
        channel_end,
        frame::{Chunk, FrameError, Frames, kind},
        framed,
        items::{self, StreamReader, Throttle},
        link::Link,
        messages::Open,
        request_bytes_max,
    },
};

/// Maximum concurrent channels per control client. Further channels wait.
const RELAYS_MAX: usize = 64;

/// Accepts a control client's channels until its session closes.
pub(crate) async fn run(node: &Arc<NodeInner>, link: &Arc<Link>) {
    let mut relays = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            accepted = link.session().accept(), if relays.len() < RELAYS_MAX => match accepted {
                Ok(channel) => relays.push(relay(node, link, channel)),
                Err(_closed) => return,
            },
            Some(()) = relays.next() => {}
        }
    }
}

async fn relay(node: &Arc<NodeInner>, link: &Arc<Link>, channel: Channel) {
    let Channel { reader, writer, .. } = channel;
    let mut frames = Frames::new(reader, FIRST_FRAME_MAX);
    let limits = &node.config().limits;
    match timeout(limits.opening_timeout, framed::read_request(&mut frames)).await {
        Ok(Ok(Some(request))) if targets_reference(&request) || is_only_local(node, &request.service) => {
            serve_locally(node, link, request, frames, writer).await;
        }
        Ok(Ok(Some(request))) => route(node, link, request, frames, writer).await,
        // The channel was cancelled before its first frame.
        Ok(Ok(None) | Err(FrameError::Read(_))) => {}
        Ok(Err(_)) | Err(_) => {
            frames.stop(ResetCode::PROTOCOL);
            node.counters().broken_channels.increment();
        }
    }
}

/// Whether the request targets an incarnation of this node or a callback, so that no other node can serve it.
const fn targets_reference(request: &Open) -> bool {
    request.incarnation.is_some() || !request.callback.is_empty()
}

/// Whether this node has the only instance of the service that a control client may mean, and no policy steers
/// its calls.
fn is_only_local(node: &NodeInner, service: &str) -> bool {
    node.keeps_control_clients(service)
        || (node.policy().number == 0
            && node.service(service).is_some()
            && node.snapshot().endpoints(service).iter().all(|record| record.id == node.id()))
}

async fn serve_locally(
    node: &Arc<NodeInner>,
    link: &Arc<Link>,
    request: Open,
    frames: Frames,
    writer: ChannelWriter,
) {
    if let Some(serving) =
        accept::negotiate_channel(node, link, Open { guest: None, ..request }, frames, writer).await
    {
        // Ignore the result, because the task has already recorded any error in the node's counters.
        drop(serving.await);
    }
}

/// Picks an endpoint. If it is on another node, connects the two channels.
async fn route(
    node: &Arc<NodeInner>,
    link: &Arc<Link>,
    request: Open,
    mut frames: Frames,
    mut writer: ChannelWriter,
) {
    if node.is_draining() {
        return accept::refuse(node, &mut writer, &accept::draining_failure(node)).await;
    }
    // The guest is the control client on whose behalf this node makes the call.
    let guest = Caller::proven(link.session().peer().clone());
    let method = request.methods.first().map(|method| method.name.clone()).unwrap_or_default();
    let stream = ServedStream {
        service: request.service.clone().into(),
        method: method.into(),
        caller: guest.clone(),
    };
    // A drain of this node waits for this guard, and aborts the call when the drain times out.
    let drained = node.drain().track(Some(stream));
    // `patience_ms` is how long the control client allows this node to wait for an endpoint.
    let (methods, key, patience) =
        (request.methods.clone(), request.key.as_deref(), query::timeout(request.patience_ms));
    let mut attempts =
        match client::attempts_by_name(node, Some(guest), &request.service, methods, key, patience) {
            Ok(attempts) => attempts,
            Err(failure) => return accept::refuse(node, &mut writer, &failure).await,
        };
    let opened = tokio::select! {
        biased;
        opened = attempts.reach_for_relay() => opened,
        // The control client cancelled the call.
        _ = writer.stopped() => return,
    };
    let has_items = |endpoint: &&StreamEndpoint| matches!(endpoint, StreamEndpoint::Remote(it) if it.open.opened.methods.iter().any(|it| it.download));
    let end = opened.as_ref().ok().filter(has_items).map(|it| attempts.expect_stream(it));
    // `streams` keeps the session with the other node open until both channels have closed.
    let DedicatedChannel {
        open: OpenChannel { opened, frames: mut remote_frames, writer: mut remote_writer, .. },
        streams,
        ..
    } = match opened {
        Ok(StreamEndpoint::Remote(channel)) => channel,
        Ok(StreamEndpoint::Local(_)) => {
            drop((attempts, drained));
            return Box::pin(serve_locally(node, link, request, frames, writer)).await;
        }
        Err(failure) => return accept::refuse(node, &mut writer, &failure).await,
    };
    frames.set_limit(request_bytes_max(&node.config().limits));
    frames.set_shared_memory(link.large_frames(&node.config().limits));
    if writer.write_all(framed::encode(kind::OPENED, &opened)).await.is_ok() {
        let forwarding = async {
            // Each direction has a throttle, which applies the flow control and pacing of its stream.
            let (up, down) = (Throttle::new(&remote_frames, None), Throttle::new(&frames, None));
            let upload = end.as_ref().map(StreamEnd::upload);
            let on_reply = |reply| if attempts.end_relayed(reply) { end.map(StreamEnd::open) } else { None };
            tokio::join!(
                forward(&mut frames, &mut remote_writer, up, |_call| upload),
                forward(&mut remote_frames, &mut writer, down, on_reply)
            );
        };
        let is_drain_expired = tokio::select! {
            biased;
            () = forwarding => false,
            _why = drained.aborted() => true,
        };
        if is_drain_expired {
            frames.stop(ResetCode::DRAINED);
            writer.reset(ResetCode::DRAINED);
        }
    }
    drop(streams);
}

/// Forwards frames until either side closes, then closes the other side in the same way. `on_first` gets the
/// call or its reply, and returns the hook for the stream that follows.
async fn forward(
    from: &mut Frames,
    to: &mut ChannelWriter,
    throttle: Throttle<'_>,
    on_first: impl FnOnce(Chunk) -> Option<EndHook>,
) {
    if let Err(stopped) = forward_frames(from, to, throttle, on_first).await {
        from.stop(match stopped {
            WriteError::Stopped(code) => code,
            _ => ResetCode::DROPPED,
        });
    }
}

async fn forward_frames(
    from: &mut Frames,
    to: &mut ChannelWriter,
    throttle: Throttle<'_>,
    on_first: impl FnOnce(Chunk) -> Option<EndHook>,
) -> Result<(), WriteError> {
    let mut next = unless_stopped(from.next(), to).await?;
    let mut on_end = OnEnd::default();
    if let Ok(Some(chunk)) = &next {
        on_end.0.extend(on_first(Chunk::of(chunk.bytes.clone())));
    }
    let (mut is_upload, empty_chunk) = (false, Chunk::default());
    // The first frame is the call or its reply, not part of the stream.
    if let Ok(Some(chunk)) = &mut next
        && let Some(first) = chunk.next()
    {
        is_upload = first.kind == kind::STREAM;
        chunk.release();
        to.write_all(chunk.bytes.slice(..first.payload.end)).await?;
    }
    let mut reader = StreamReader::new(from, if let Ok(Some(chunk)) = &next { chunk } else { &empty_chunk });
    while let Ok(Some(chunk)) = next {
        let mut bytes = chunk.bytes.slice_ref(chunk.rest());
        drop(chunk);
        if let Some(failure) = items::failure_in(Chunk::of(bytes.clone())) {
            on_end.run(Some(&failure));
        }
        if is_upload {
            throttle.write(to, &mut bytes).await?;
        } else {
            reader.wait_for(to.write_all(bytes)).await?;
        }
        next = unless_stopped(reader.next(), to).await?;
    }
    if let Err(error) = next {
        on_end.run(Some(&channel_end::from_read_error(&error)));
        to.reset(error.reset_code());
        return Ok(());
    }
    // Wait until the receiver has consumed the bytes that this stream borrowed from the session's budget.
    throttle.settle(to).await;
    // `finish` fails if the session is closed, in which case no half-close is needed.
    if to.finish().is_ok() {
        to.delivered().await;
    }
    Ok(())
}

async fn unless_stopped<T>(next: impl Future<Output = T>, to: &mut ChannelWriter) -> Result<T, WriteError> {
    tokio::select! {
        biased;
        next = next => Ok(next),
        stopped = to.stopped() => Err(stopped),
    }
}
